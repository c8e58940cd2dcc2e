"""Names of objects: paths that people choose, each for one object at a time.

The bytes of a name change when it is given to another object; the bytes of an object never do. So a reader that has
looked a name up once reads one version to its end, whatever happens to the name meanwhile.

A name may outlive its object, if that is deleted by its hash. It then leads to `ObjectNotFound`, until the same bytes
are put again or the name is given to another object.
"""

from msgspec import UNSET

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.object import existing_object
from weft.ledger.core.state import Draft, View
from weft.model.commands import NameObject, UnnameObject
from weft.model.errors import ObjectNotFound, ObjectReplaced
from weft.model.events import Event, ObjectDeleted, ObjectNamed, ObjectUnnamed
from weft.model.object import ObjectHash
from weft.model.object_name import NamedObject, ObjectName


def existing_name(view: View, name: ObjectName) -> NamedObject:
    """The object that a name leads to. Raises `ObjectNotFound`."""
    found = view.names.get(name)
    if found is None:
        raise ObjectNotFound(f"no object is named {name!r}", hash=name)
    return found


def decide_name_object(view: View, command: NameObject, context: DecisionContext) -> tuple[Event, ...]:
    """Name an object. Raises `ObjectNotFound` or `ObjectReplaced`."""
    existing_object(view, command.object_hash)
    if command.expected is not UNSET and command.expected != _readable_object(view, command.name):
        raise ObjectReplaced(
            f"another program has changed {command.name!r} since it was read, so this version was not stored; open it "
            "again, and repeat the change",
            name=command.name,
        )
    found = view.names.get(command.name)
    is_same_object = found is not None and found.object_hash == command.object_hash
    if command.only_attributes and not is_same_object:
        raise ObjectNotFound(f"{command.name!r} no longer refers to this object", hash=command.object_hash)
    if found is not None and is_same_object and command.attributes in (None, found.attributes):
        return ()
    named = ObjectNamed(
        name=command.name, object_hash=command.object_hash, at_ms=context.now_ms, attributes=command.attributes
    )
    if found is None or is_same_object or not command.with_replaced:
        return (named,)
    return (named, *_end_of_unnamed(view, found.object_hash))


def decide_unname_object(view: View, command: UnnameObject, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Remove a name, and with it its object if that was its last name. Raises `ObjectNotFound` or `ObjectReplaced`."""
    found = existing_name(view, command.name)
    if command.expected not in (UNSET, found.object_hash):
        raise ObjectReplaced(
            f"another program has changed {command.name!r} since it was read, so it was not removed; try again",
            name=command.name,
        )
    deleted = _end_of_unnamed(view, found.object_hash) if command.with_object else ()
    return (ObjectUnnamed(name=found.name), *deleted)


def _readable_object(view: View, name: ObjectName) -> ObjectHash | None:
    """The object of a name, unless that was deleted by its hash."""
    found = view.names.get(name)
    stored = None if found is None else view.objects.get(found.object_hash)
    return None if found is None or stored is None or stored.deleting else found.object_hash


def _end_of_unnamed(view: View, object_hash: ObjectHash) -> tuple[ObjectDeleted, ...]:
    """The deletion of an object that loses a name, if that is its last one."""
    stored = view.objects.get(object_hash)
    is_last = view.name_counts.get(object_hash) == 1
    return (ObjectDeleted(object_hash=object_hash),) if is_last and stored is not None and not stored.deleting else ()


def named_by(event: ObjectNamed) -> NamedObject:
    """The name as an event sets it."""
    return NamedObject(
        name=event.name, object_hash=event.object_hash, named_at_ms=event.at_ms, attributes=event.attributes
    )


def apply_object_named(draft: Draft, event: ObjectNamed) -> None:
    """Set the name."""
    _forget(draft, event.name)
    draft.names.put(event.name, named_by(event))
    draft.name_counts.put(event.object_hash, (draft.name_counts.get(event.object_hash) or 0) + 1)


def apply_object_unnamed(draft: Draft, event: ObjectUnnamed) -> None:
    """Remove the name."""
    _forget(draft, event.name)
    draft.names.remove(event.name)


def _forget(draft: Draft, name: ObjectName) -> None:
    """Take this name off the count of its object's names."""
    if (before := draft.names.get(name)) is not None:
        _count_less(draft, before.object_hash)


def _count_less(draft: Draft, object_hash: ObjectHash) -> None:
    count = (draft.name_counts.get(object_hash) or 0) - 1
    if count > 0:
        draft.name_counts.put(object_hash, count)
    else:
        draft.name_counts.remove(object_hash)
