"""Attributes are part of the state, and `decide` bounds them whoever made the command."""

import pytest

from harness.core import core_with_lenders, replay
from tests.core.test_arrays import create
from weft.ledger.core import array_attributes
from weft.ledger.core.region import existing_region
from weft.ledger.core.snapshot import describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.array_attributes import ATTRIBUTE_OVERHEAD_BYTES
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


def test_cluster_limit_refuses_only_growth(core, monkeypatch):
    monkeypatch.setattr(array_attributes, "CLUSTER_ATTRIBUTES_BYTES_MAX", 2 * (ATTRIBUTE_OVERHEAD_BYTES + 4))
    create(core, "y")
    change(core, values=(("a", "123"),))
    change(core, "y", values=(("a", "123"),))
    with pytest.raises(InvalidField, match=r"all arrays together.*delete attributes"):
        change(core, "y", values=(("a", "1234"),))
    change(core, values=(("a", "12"),))
    assert change(core, "y", values=(("a", "1234"),))
    monkeypatch.setattr(array_attributes, "CLUSTER_ATTRIBUTES_BYTES_MAX", 1)
    for fields in ({"values": (("a", "4321"),)}, {"values": (("a", "1"),)}, {"removed": ("a",)}):
        assert change(core, "y", **fields)


def test_cluster_limit_counts_earlier_commands_of_the_batch(core, monkeypatch):
    monkeypatch.setattr(array_attributes, "CLUSTER_ATTRIBUTES_BYTES_MAX", ATTRIBUTE_OVERHEAD_BYTES + 4)
    key = {"name": "x", "region_id": existing_region(core.state, "x").region_id}
    outcomes = core.execute_batch(*(commands.ChangeAttributes(**key, values=((name, "1"),)) for name in "ab"))
    assert [type(outcome) for outcome in outcomes] == [tuple, InvalidField]


def test_total_follows_deletions_replays_and_snapshots(core):
    deleted = create(core, "y")
    change(core, values=(("é", "1"),))
    change(core, "y", values=(("a", "1"), ("b", "2")))
    core.execute(commands.DeleteRegion(name="y"))
    core.execute(commands.FinishRegion(region_id=deleted.region_id, released=("a",)))
    for state in (core.state, restore(describe(core.state)), replay(core.log)):
        assert state.attributes_footprint == ATTRIBUTE_OVERHEAD_BYTES + 3
    core.execute(commands.DestroyCluster())
    assert core.state.attributes_footprint == 0


def test_command_for_another_array_is_refused(core):
    other = create(core, "other")
    with pytest.raises(RegionNotFound, match="replaced"):
        change(core, region_id=other.region_id, values=(("a", "1"),))
    core.execute(commands.PlanRegion(name="plain", size_bytes=1))
    with pytest.raises(RegionNotFound, match="not an array"):
        change(core, "plain", values=(("a", "1"),))
