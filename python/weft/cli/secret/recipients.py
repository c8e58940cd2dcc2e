"""Chooses who gets a new secret, and explains what the others need. Nothing here does I/O.

A holder of the old secret can join under any name, but cannot present another machine's key. So the choice is a set of
keys, and a name stands for a key only if it has never had another one.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from weft.api.secret import Holder, SecretStatus
from weft.cli.failure import CommandFailed
from weft.cli.protection import name_some
from weft.model.access import FINGERPRINT, Recipient, fingerprint
from weft.model.ids import NodeId


def as_recipient(holder: Holder) -> Recipient | None:
    """How a rotation names this process; None if it has no key."""
    node_id = None if holder.kind == "coordinator" else NodeId(holder.name)
    return None if holder.key is None else Recipient(node_id=node_id, key=holder.key)


def title(holder: Holder) -> str:
    """Its kind and name."""
    return f"{holder.kind} {holder.name}"


def is_keyless(holder: Holder) -> bool:
    """Whether this is a running node that cannot receive a secret."""
    return holder.kind == "node" and holder.status == "online" and holder.key is None


def named_keys(holders: Sequence[Holder], names: Collection[str]) -> set[str]:
    """The keys with these fingerprints or node names. Raises CommandFailed for one that is unknown or ambiguous.

    A coordinator's address does not count, since the log does not record which keys have claimed it.
    """
    keys = defaultdict[str, set[str]](set)
    for holder in holders:
        if holder.key is not None:
            keys[fingerprint(holder.key)].add(holder.key)
            if holder.kind == "node" and not FINGERPRINT.fullmatch(holder.name):
                keys[holder.name].add(holder.key)
    for name in names:
        if not keys[name]:
            raise CommandFailed(f"{name} is neither a key nor a node that has one; `weft secret status` lists them")
        if len(keys[name]) > 1:
            raise CommandFailed(
                f"{name} has presented several keys ({', '.join(sorted(map(fingerprint, keys[name])))}): it was "
                "reinstalled, or another machine poses as it. Run `weft secret status` on it to see its own key, and "
                "list the machines with --to, giving that key instead of its name. Nothing was changed"
            )
    return {key for name in names for key in keys[name]}


def choose(holders: Sequence[Holder], own_key: str, names: Collection[str], *, force: bool) -> tuple[Recipient, ...]:
    """The online processes of this machine and of the named ones, or of all. Raises CommandFailed."""
    if not force and (keyless := [title(one) for one in holders if is_keyless(one)]):
        raise CommandFailed(
            f"{name_some(keyless)} cannot receive a secret: Weft there is version 0.3 or earlier, or has no writable "
            "data directory. Upgrade it, or drain and remove it; --force locks it out. Nothing was changed"
        )
    online = [one for one in holders if one.status == "online" and one.key is not None]
    keys = named_keys(
        holders, names or [one.name if one.kind == "node" else fingerprint(one.key or "") for one in online]
    ) | {own_key}
    chosen = [one for one in online if one.key in keys]
    if not force and (others := [title(one) for one in online if one.kind == "coordinator" and one.key not in keys]):
        raise CommandFailed(
            f"{name_some(others)} would be locked out; add its key to --to, or pass --force. Nothing was changed"
        )
    lenders = {one.name for one in online if one.held_bytes} - {one.name for one in chosen}
    if lenders and not force:
        raise CommandFailed(
            f"regions have memory on {name_some(lenders)}, which would be locked out; `weft node drain NAME --wait` "
            "migrates it, and --force goes ahead anyway. Nothing was changed"
        )
    return tuple(filter(None, map(as_recipient, chosen)))


def warnings(status: SecretStatus, recipients: Collection[Recipient]) -> Iterator[str]:
    """What the operator should know before the secret is sent."""
    keys = {one.key for one in recipients}
    if copies := {title(one) for one in status.holders if one.status == "removed" and one.key in keys}:
        yield (
            f"The removed {name_some(copies)} has the same key as a recipient, and can decrypt the new secret. If it "
            "is a clone, delete machine.key on the recipient and restart Weft there first."
        )
    if lenders := {one.name for one in status.holders if one.held_bytes} - {one.node_id for one in recipients}:
        yield f"The memory of regions on {name_some(lenders)} is unreachable until it gets the new secret."
    accounts = {one.report.actor for one in status.holders if one.key in keys and one.report is not None}
    if others := {one or "clients of version 0.3 or earlier" for one in status.borrowers if one not in accounts}:
        yield f"Programs of {name_some(others)} have used regions lately. They do not get the secret, and would fail."


def remaining_steps(status: SecretStatus, recipients: Collection[Recipient]) -> Iterator[str]:
    """What the operator has to do after the rotation, with all the names that it applies to."""
    receiving = {title(one) for one in status.holders if as_recipient(one) in recipients}
    keys, steps = {one.key for one in recipients}, defaultdict[str, set[str]](set)
    for one in status.holders:
        if one.key in keys:
            if one.report is not None and one.report.from_environment:
                steps["put the new secret into WEFT_SECRET or WEFT_SECRET_FILE; no restart is needed"].add(title(one))
        elif one.kind == "program":
            steps["unless it runs on a recipient or has its own token, restart it with the new secret"].add(title(one))
        elif one.status != "removed" and title(one) not in receiving:
            steps["locked out; to let it back in, run `weft secret set` there with the new secret"].add(title(one))
    for address in set(status.committee) - {one.name for one in status.holders}:
        steps["if it has its own log, run `weft secret set` there and on its nodes"].add(f"committee peer {address}")
    return (f"{', '.join(sorted(titles))}: {step}" for step, titles in steps.items())
