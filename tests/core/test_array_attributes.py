"""Attributes are part of the state, and `decide` bounds them whoever made the command."""

import pytest

from harness.core import core_with_lenders, replay
from tests.core.test_arrays import create
from weft.ledger.core.region import existing_region
from weft.ledger.core.snapshot import describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import InvalidField, RegionNotFound


@pytest.fixture
def core():
    core = core_with_lenders(8)
    create(core, "x")
    return core


def change(core, name="x", **fields):
    fields.setdefault("region_id", existing_region(core.state, name).region_id)
    return core.execute(commands.ChangeAttributes(name=name, **fields))


def test_attributes_survive_a_replay_and_a_snapshot(core):
    assert b"attributes" not in canonical_bytes(existing_region(core.state, "x"))
    change(core, values=(("z", "1"), ("b", "2"), ("a", "[NaN]")))
    change(core, values=(("z", "3"),), removed=("b", "b"))
    restored = restore(parse_snapshot(snapshot_bytes(describe(core.state)), core.state.marks.position))
    for state in (core.state, restored, replay(core.log)):
        assert existing_region(state, "x").attributes == (("z", "3"), ("a", "[NaN]"))
        assert state_digest(state) == state_digest(core.state)
    assert not change(core, values=(("z", "3"),))


@pytest.mark.parametrize(
    "text", ["", "{", "1 2", "\ufeff1", "[" * 33 + "]" * 33, "[" * 60_000, "1" * 641, "\ud800"], ids=len
)
def test_invalid_text_changes_nothing(core, text):
    with pytest.raises(InvalidField):
        change(core, values=(("good", "1"), ("bad", text)))
    assert existing_region(core.state, "x").attributes == ()


def test_limit_counts_the_bytes_of_all_attributes(core):
    change(core, values=(("a", f'"{"é" * 32_765}"'), ("b", "12")))
    with pytest.raises(InvalidField, match="64 KiB"):
        change(core, values=(("b", "123"),))
    assert change(core, values=(("b", "123"),), clears=True)


def test_command_for_another_array_is_refused(core):
    other = create(core, "other")
    with pytest.raises(RegionNotFound, match="replaced"):
        change(core, region_id=other.region_id, values=(("a", "1"),))
    core.execute(commands.PlanRegion(name="plain", size_bytes=1))
    with pytest.raises(RegionNotFound, match="not an array"):
        change(core, "plain", values=(("a", "1"),))
