"""The rules for machine keys, removed machines and rotations of the secret."""

from collections.abc import Collection

from msgspec import UNSET
from msgspec.structs import replace

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.state import Draft, View
from weft.model.access import (
    KEYS_PER_NAME_MAX,
    MACHINES_MAX,
    WRITER_KEYS_MAX,
    Access,
    KnownKey,
    MachineRecord,
    Recipient,
    RemovedKey,
)
from weft.model.commands import AdvanceRotation
from weft.model.errors import NodeBanned, RotationRefused
from weft.model.events import Event, MachineBanned, MachineReadmitted, RotationAdvanced
from weft.model.ids import NodeId
from weft.model.keyring import Phase


def access_of(view: View) -> Access:
    """The log's record; an empty one in a log of an earlier version."""
    return Access() if view.ledger is None or view.ledger.access is UNSET else view.ledger.access


def machine_of(view: View, node_id: NodeId) -> MachineRecord:
    """The record of a name; an empty one if it is unknown."""
    return view.machines.get(node_id) or MachineRecord()


def keys_of(view: View, node_id: NodeId) -> list[str]:
    """The keys that a name has presented."""
    return [known.key for known in machine_of(view, node_id).keys]


def names_of(view: View, keys: Collection[str]) -> dict[str, list[NodeId]]:
    """The names under which each of these keys was presented."""
    names: dict[str, list[NodeId]] = {key: [] for key in keys}
    for node_id in view.machines.keys():  # noqa: SIM118 - a table, not a dict.
        for known in machine_of(view, node_id).keys:
            if known.key in names:
                names[known.key].append(node_id)
    return names


def removed_keys(view: View) -> dict[str, NodeId]:
    """The keys of removed machines, with the name that each was removed under."""
    return {one.key: one.node_id for one in access_of(view).removed_keys or ()}


def check_admitted(view: View, node_id: NodeId, key: str | None = None) -> None:
    """Raise `NodeBanned` if an operator has removed the machine with this name, or the one with this key."""
    if key is not None and (name := removed_keys(view).get(key)) is not None:
        raise _banned(name, is_taken_over=_is_taken_over(view, name))
    if machine_of(view, node_id).is_banned:
        raise _banned(node_id)


def readmission(view: View, node_id: NodeId, key: str | None) -> tuple[Event, ...]:
    """The event that lifts a name's ban, and that of `key` or else of the name's keys; none if there is no ban.

    So new hardware that takes over a name does not readmit its predecessor, and neither does the end of its drain.
    """
    if not key and _is_taken_over(view, node_id):
        return ()
    removed, own = removed_keys(view), keys_of(view, node_id)
    keys = tuple(one for one, name in removed.items() if (one == key if key else name == node_id or one in own))
    is_banned = machine_of(view, node_id).is_banned
    return (MachineReadmitted(node_id=node_id, keys=keys or UNSET),) if keys or is_banned else ()


def decide_advance_rotation(view: View, command: AdvanceRotation, _: DecisionContext) -> tuple[Event, ...]:
    """Begin or continue a rotation. A repeated or earlier step changes nothing, and no step adds a recipient."""
    access, new = access_of(view), command.rotation
    if command.key not in access.writer_keys:
        raise RotationRefused("only the machine of a coordinator that has been the writer can rotate the secret")
    removed = removed_keys(view)
    for key in (command.key, *(one.key for one in new.recipients)):
        if key in removed:
            raise RotationRefused(
                f"the machine of node {removed[key]} was removed, so it can neither rotate the secret nor receive it; "
                "run the command again, on another coordinator's machine and without that one"
            )
    if (old := access.rotation) is None or new.serial > old.serial:
        if new.phase is not Phase.ACCEPT or new.is_complete:
            raise RotationRefused("the log does not have the start of this rotation; run the command again")
        return (RotationAdvanced(rotation=new),)
    if (new.serial, new.secret_id) != (old.serial, old.secret_id):
        raise RotationRefused("another rotation has begun meanwhile; `weft secret status` shows it")
    if old.is_complete or new == old or not new.phase.has_reached(old.phase):
        return ()
    if not set(new.recipients) <= set(old.recipients):
        raise RotationRefused("the recipients of this rotation have changed meanwhile; run the command again")
    return (RotationAdvanced(rotation=new),)


def apply_rotation_advanced(draft: Draft, event: RotationAdvanced) -> None:
    """Record the step. The last one forgets the keys that were left out, since they have lost access."""
    rotation = event.rotation
    access = replace(access_of(draft), rotation=rotation)
    if rotation.phase.has_reached(Phase.PRESENT):
        access = replace(access, serial_min=rotation.serial)
    if rotation.is_complete:
        recipients = set(rotation.recipients)
        writer_keys = tuple(key for key in access.writer_keys if Recipient(node_id=None, key=key) in recipients)
        access = replace(access, writer_keys=writer_keys)
        for node_id in list(draft.machines.keys()):
            record = machine_of(draft, node_id)
            kept = tuple(one for one in record.keys if Recipient(node_id=node_id, key=one.key) in recipients)
            _put_machine(draft, node_id, record if record.shares_key else replace(record, keys=kept))
    _put_access(draft, access)


def apply_machine_banned(draft: Draft, event: MachineBanned) -> None:
    """Keep the machine out. Its keys stay, so that another one under its name is still noticed."""
    record = replace(machine_of(draft, event.node_id), shares_key=event.shares_key, shares_host=event.shares_host)
    _put_machine(draft, event.node_id, replace(record, is_banned=True))
    if event.keys is not UNSET:
        added = (RemovedKey(key=key, node_id=event.node_id) for key in event.keys)
        _put_removed(draft, (*(access_of(draft).removed_keys or ()), *added)[-MACHINES_MAX:])


def apply_machine_readmitted(draft: Draft, event: MachineReadmitted) -> None:
    """Let the machine join again."""
    _put_machine(draft, event.node_id, MachineRecord(keys=machine_of(draft, event.node_id).keys))
    if event.keys is not UNSET:
        _put_removed(draft, tuple(one for one in access_of(draft).removed_keys or () if one.key not in event.keys))


def record_node_key(draft: Draft, node_id: NodeId, key: KnownKey) -> None:
    """Add a key to a name."""
    record = machine_of(draft, node_id)
    first, *later = (*record.keys, key)
    _put_machine(draft, node_id, replace(record, keys=(first, *later[1 - KEYS_PER_NAME_MAX :])))


def record_writer_key(draft: Draft, key: str) -> None:
    """Note that the holder of this key has begun a term."""
    access = access_of(draft)
    keys = (*(known for known in access.writer_keys if known != key), key)
    _put_access(draft, replace(access, writer_keys=keys[-WRITER_KEYS_MAX:]))


def _is_taken_over(view: View, node_id: NodeId) -> bool:
    """Whether a name stands for a member, and no longer for the machines that were removed under it."""
    return node_id in view.nodes and not machine_of(view, node_id).is_banned


def _banned(node_id: NodeId, *, is_taken_over: bool = False) -> NodeBanned:
    elsewhere = "" if is_taken_over else f", or `weft node resume {node_id}` on any"
    return NodeBanned(
        f"an operator has removed node {node_id}; it stays out until `weft up --join` runs on its machine{elsewhere}",
        node_id=node_id,
    )


def _put_removed(draft: Draft, removed: tuple[RemovedKey, ...]) -> None:
    _put_access(draft, replace(access_of(draft), removed_keys=removed or UNSET))


def _put_access(draft: Draft, access: Access) -> None:
    assert draft.ledger is not None, "a ledger is opened before anything else"
    draft.ledger = replace(draft.ledger, access=access)


def _put_machine(draft: Draft, node_id: NodeId, record: MachineRecord) -> None:
    if record == MachineRecord():
        draft.machines.remove(node_id)
    else:
        draft.machines.put(node_id, record)
