"""Names of objects: attributes of files, and what happens to an object that loses its name."""

import pytest

from harness.core import CoreHarness, replay
from weft.ledger.core.object_names import existing_name
from weft.ledger.core.state import state_digest
from weft.model.commands import DeleteObject, NameObject, RegisterObject
from weft.model.errors import ObjectNotFound, ObjectReplaced
from weft.model.events import ObjectDeleted, ObjectNamed
from weft.model.object import ObjectHash
from weft.model.object_name import FileAttributes, ObjectName

ONE, OTHER = ObjectHash("1" * 64), ObjectHash("2" * 64)
NAME = ObjectName("data/one")
ATTRIBUTES = FileAttributes(mode=0o100644, modified_ns=5)


def build_core() -> CoreHarness:
    """Return a core with two objects, of which the first has a name."""
    core = CoreHarness.with_cluster()
    for object_hash in (ONE, OTHER):
        core.execute(RegisterObject(object_hash=object_hash, size_bytes=1, replicas_wanted=1))
    core.execute(NameObject(name=NAME, object_hash=ONE, attributes=ATTRIBUTES))
    return core


def test_attributes_stay_when_the_same_object_is_named_again() -> None:
    core = build_core()
    assert core.execute(NameObject(name=NAME, object_hash=ONE)) == ()
    assert existing_name(core.state, NAME).attributes == ATTRIBUTES
    assert state_digest(replay(core.log)) == state_digest(core.state)


@pytest.mark.parametrize("wrong", [OTHER, None])
def test_name_changes_only_from_the_expected_object(wrong: ObjectHash | None) -> None:
    core = build_core()
    for object_hash in (ONE, OTHER):
        with pytest.raises(ObjectReplaced):
            core.execute(NameObject(name=NAME, object_hash=object_hash, expected=wrong))
    core.execute(NameObject(name=NAME, object_hash=OTHER, expected=ONE))
    assert existing_name(core.state, NAME).object_hash == OTHER


def test_name_of_a_deleted_object_counts_as_free() -> None:
    core = build_core()
    core.execute(DeleteObject(object_hash=ONE))
    core.execute(NameObject(name=NAME, object_hash=OTHER, expected=None))
    assert existing_name(core.state, NAME).object_hash == OTHER


def test_attributes_of_a_replaced_object_are_refused() -> None:
    core = build_core()
    core.execute(NameObject(name=NAME, object_hash=OTHER))
    with pytest.raises(ObjectNotFound):
        core.execute(NameObject(name=NAME, object_hash=ONE, attributes=ATTRIBUTES, only_attributes=True))


@pytest.mark.parametrize("has_other_name", [False, True])
def test_replaced_object_is_deleted_with_its_last_name(has_other_name: bool) -> None:
    core = build_core()
    if has_other_name:
        core.execute(NameObject(name=ObjectName("second"), object_hash=ONE))
    events = core.execute(NameObject(name=NAME, object_hash=OTHER, with_replaced=True))
    assert [type(event) for event in events] == [ObjectNamed, *([] if has_other_name else [ObjectDeleted])]
