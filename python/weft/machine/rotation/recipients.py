"""Chooses who gets a new secret, and explains what the others need. Nothing here does I/O.

A holder of the old secret can join under any name, but cannot present another machine's key. So the choice is a set of
keys, and a name stands for a key only if it has never had another one. What the operator may not have meant is refused.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from weft.api.secret import Holder, SecretStatus
from weft.machine.rotation.machines import Machine, host_of, is_same_host, machines_of, title
from weft.model.access import FINGERPRINT, Recipient, Rotation, fingerprint
from weft.model.ids import NodeId
from weft.model.wording import name_some
from weft.runtime.command_failed import CommandFailed


def as_recipient(holder: Holder) -> Recipient | None:
    """How a rotation names this process; None if it has no key."""
    node_id = None if holder.kind == "coordinator" else NodeId(holder.name)
    return None if holder.key is None else Recipient(node_id=node_id, key=holder.key)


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


def choose(
    holders: Sequence[Holder], own_key: str, own_host: str, names: Collection[str], *, force: bool
) -> tuple[Recipient, ...]:
    """The online processes of this machine and of the named ones, or of all. Raises CommandFailed."""
    if not force and (keyless := [title(one) for one in holders if is_keyless(one)]):
        raise CommandFailed(
            f"{name_some(keyless)} cannot receive a secret: Weft there has no writable data directory. "
            "Give it one, or drain and remove it; --force locks it out. Nothing was changed"
        )
    machines = machines_of(holders)
    removed = _left_out(machines, names, force=force) - {own_key}
    online = [one for one in holders if one.status == "online" and one.key is not None and one.key not in removed]
    keys = named_keys(
        holders, names or [one.name if one.kind == "node" else fingerprint(one.key or "") for one in online]
    ) | {own_key}
    if names:
        absent = _absent(machines, names, force=force)
        keys = named_keys(holders, set(names) - absent) | {own_key}
        for key in sorted(keys & machines.keys()):
            _refuse_clones(machines[key], names, own_host if key == own_key else None)
    chosen = [one for one in online if one.key in keys]
    for key in sorted(() if force else keys & machines.keys()):
        _refuse_shared_key(machines[key], names)
    if not force and (others := [title(one) for one in online if one.kind == "coordinator" and one.key not in keys]):
        raise CommandFailed(
            f"{name_some(others)} would be locked out; if you trust it, add its node or its key to --to; otherwise "
            "remove its node, or pass --force. Nothing was changed"
        )
    lenders = {one.name for one in online if one.held_bytes} - {one.name for one in chosen}
    if lenders and not force:
        raise CommandFailed(
            f"regions have memory on {name_some(lenders)}, which would be locked out; `weft node drain NAME --wait` "
            "migrates it, and --force goes ahead anyway. Nothing was changed"
        )
    return tuple(filter(None, map(as_recipient, chosen)))


def remaining(
    holders: Sequence[Holder], begun: Rotation, own_key: str, names: Collection[str], *, force: bool
) -> tuple[Recipient, ...]:
    """The recipients of an interrupted rotation, without those that the operator has given up. Raises CommandFailed."""
    machines = machines_of(holders)
    keys = named_keys(holders, names) | {own_key} if names else {one.key for one in begun.recipients}
    keys -= _left_out(machines, names, force=force) - {own_key}
    removed = {as_recipient(one) for one in holders if one.status == "removed"}
    kept = tuple(one for one in begun.recipients if one.key in keys and one not in removed)
    # A machine that was renamed just before the rotation is in it under both names.
    online = {as_recipient(one) for one in holders if one.status == "online"}
    confirming = {one.key for one in kept if one.node_id is not None and one in online}
    kept = tuple(one for one in kept if one in online or one.node_id is None or one.key not in confirming)
    for key in sorted(() if force else {one.key for one in begun.recipients} & machines.keys()):
        _refuse_shared_key(machines[key], names)
    included = {name for one in kept for name in (one.node_id, fingerprint(one.key))}
    if not force and (missing := set(names) - included):
        raise CommandFailed(
            f"the interrupted rotation cannot give the secret to {name_some(missing)}; complete it without --to or "
            "with --force, then run `weft secret set` there. Nothing was changed"
        )
    return kept


def _left_out(machines: Mapping[str, Machine], names: Collection[str], *, force: bool) -> set[str]:
    """The keys of removed machines. With --force, also those that a removed node shares, unless --to is given."""
    return {key for key, one in machines.items() if one.is_removed or (force and not names and _doubts(one, names))}


def _absent(machines: Mapping[str, Machine], names: Collection[str], *, force: bool) -> set[str]:
    """The names and fingerprints under which nothing runs. Raises CommandFailed unless the operator insists."""
    running, known = set[str](), dict[str, Machine]()
    for key, machine in machines.items():
        online = [one for one in machine.roles if one.status == "online" and not machine.is_removed]
        running |= {one.name for one in online if one.kind == "node"} | ({fingerprint(key)} if online else set())
        known |= dict.fromkeys([fingerprint(key), *(one.name for one in machine.nodes)], machine)
    absent = set(names) - running
    for name in sorted(() if force else absent):
        machine = known[name]
        if machine.is_removed or name in {one.name for one in machine.removed}:
            problem = "was removed; leave it out, or run `weft node resume` first"
        elif others := [title(one) for one in machine.roles if one.status == "online"]:
            problem = (
                f"is not running, but {name_some(others)} has its key; if you trust that one, list its name or key"
            )
        else:
            problem = "is not responding, and would be locked out; start Weft there, leave it out, or pass --force"
        raise CommandFailed(f"{name} {problem}. Nothing was changed")
    return absent


def _refuse_clones(machine: Machine, names: Collection[str], own_host: str | None) -> None:
    """Raise CommandFailed if a recipient's key is also in use on a host that the operator has not listed."""
    online = [one for one in machine.roles if one.status == "online"]
    nodes = [one for one in online if one.kind != "coordinator"]
    coordinators = [one for one in online if one.kind == "coordinator"]
    listed = [one for one in nodes if one.name in names]
    if own_host is not None:
        is_whole = len(coordinators) == 1 and all(one.status != "offline" for one in machine.roles)
        if is_whole and own_host not in map(host_of, online):
            # The command runs in a container of its own, on this coordinator's data directory.
            own_host = host_of(coordinators[0])
        listed += [one for one in nodes if host_of(one) == own_host][:1]
        listed += [one for one in coordinators if host_of(one) == own_host][:1]
    if any(fingerprint(one.key or "") in names for one in online):
        # The key stands for one host. Containers that share a data directory report different hostnames.
        listed = (listed or nodes[:1]) + (coordinators if len(coordinators) == 1 else [])
    clones = [one for one in online if not any(is_same_host(one, other) for other in listed if _may_share(one, other))]
    if clones:
        raise CommandFailed(
            f"{name_some(map(title, clones))} has the same key as a recipient, but runs on another host, and could "
            "decrypt the new secret. If it is a clone, delete machine.key on the recipient, restart Weft there, and "
            "give --to its new key. If you trust it, list it too. Nothing was changed"
        )


def _may_share(one: Holder, listed: Holder) -> bool:
    """A coordinator has no address to compare, so it vouches only for itself."""
    return listed.kind != "coordinator" or one is listed


def _doubts(machine: Machine, names: Collection[str]) -> list[Holder]:
    """The removed roles that may be a clone, or an earlier name of a machine that the operator wants out."""
    kept = [one for one in machine.nodes if one.status != "removed"]
    is_listed = any(one.name in names or fingerprint(one.key or "") in names for one in kept)
    return [one for one in machine.removed if one not in machine.spares and not (one.shares_host and is_listed)]


def _refuse_shared_key(machine: Machine, names: Collection[str]) -> None:
    """Raise CommandFailed if a removed node has the key of this recipient, and may be meant to lose access."""
    if (doubts := _doubts(machine, names)) and not machine.is_removed:
        others = name_some(title(one) for one in machine.roles if one.status != "removed")
        raise CommandFailed(
            f"the removed {title(doubts[0])} has the same key as {others}, and could decrypt the new secret. "
            "To lock that machine out, remove its other nodes too. If the removed one is a clone, delete machine.key "
            f"on the original and restart Weft there. If you trust it, run `weft node resume {doubts[0].name}`"
            ", or list it in --to and pass --force. Nothing was changed"
        )


def warnings(status: SecretStatus, recipients: Collection[Recipient]) -> Iterator[str]:
    """What the operator should know before the secret is sent."""
    keys = {one.key for one in recipients}
    others = [one for one in status.holders if one.kind == "node" and as_recipient(one) not in recipients]
    if copies := {title(one) for one in others if one.key in keys and not one.shares_host}:
        yield (
            f"The {name_some(copies)} has the same key as a recipient. If it is a clone and not an earlier name, its "
            "owner can decrypt the new secret: delete machine.key on the recipient and restart Weft there first."
        )
    if lenders := {one.name for one in status.holders if one.held_bytes} - {one.node_id for one in recipients}:
        yield f"The memory of regions on {name_some(lenders)} is unreachable until it gets the new secret."
    accounts = {one.report.actor for one in status.holders if one.key in keys and one.report is not None}
    if programs := {one or "unnamed users" for one in status.borrowers if one not in accounts}:
        yield f"Programs of {name_some(programs)} have used regions lately. They do not get the secret, and would fail."


def remaining_steps(status: SecretStatus, recipients: Collection[Recipient]) -> Iterator[str]:
    """What the operator has to do after the rotation, with all the names that it applies to."""
    receiving = {title(one) for one in status.holders if as_recipient(one) in recipients}
    keys, steps = {one.key for one in recipients}, defaultdict[str, set[str]](set)
    removed = {key for key, machine in machines_of(status.holders).items() if machine.is_removed}
    for one in status.holders:
        if one.key in keys:
            if one.report is not None and one.report.from_environment:
                steps["put the new secret into WEFT_SECRET or WEFT_SECRET_FILE; no restart is needed"].add(title(one))
        elif one.kind == "program":
            steps["unless it runs on a recipient or has its own token, restart it with the new secret"].add(title(one))
        elif one.status != "removed" and one.key not in removed and title(one) not in receiving:
            steps["locked out; to let it back in, run `weft secret set` there with the new secret"].add(title(one))
        if one.kind == "coordinator" and one.key not in keys:
            steps["if it shared the journal, replace the journal's credentials"].add(title(one))
    for address in set(status.committee) - {one.name for one in status.holders}:
        steps["if it has its own log, run `weft secret set` there and on its nodes"].add(f"committee peer {address}")
    return (f"{', '.join(sorted(titles))}: {step}" for step, titles in steps.items())
