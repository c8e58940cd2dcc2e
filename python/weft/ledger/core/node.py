"""Nodes: joining, restarting and leaving the cluster.

`ledger.core.silent_nodes` has the state machine; this file has the commands and events. A new incarnation is a
restarted node: everything that the earlier one held is lost. Removing a node removes its endpoint too. Each API owns
some fields of a node. A new description replaces these fields and leaves the others.
"""

import msgspec

from weft.ledger.core.access import (
    check_admitted,
    keys_of,
    machine_of,
    names_of,
    readmission,
    record_node_key,
    removed_keys,
)
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import lose_holdings, mark_endpoints_changed
from weft.ledger.core.object import lose_replicas
from weft.ledger.core.range_members import remove_members
from weft.ledger.core.silent_nodes import Signal, Standing, status_after, step
from weft.ledger.core.state import Draft, View
from weft.model.access import MACHINES_MAX, KnownKey
from weft.model.commands import (
    AdmitBeat,
    BanMachine,
    DescribeNode,
    DrainNode,
    GiveUpNode,
    PresentKey,
    PurgeNode,
    RegisterNode,
    RemoveNode,
    ResumeNode,
)
from weft.model.endpoint import TransportType
from weft.model.errors import ClusterNotFound, IncarnationRetired, InvalidField, NodeExists, NodeNotFound
from weft.model.events import (
    ClusterFounded,
    EndpointRegistered,
    Event,
    LendingChanged,
    MachineBanned,
    NodeAppeared,
    NodeDescribed,
    NodeDrained,
    NodeIncarnated,
    NodeLost,
    NodeRegistered,
    NodeRemoved,
    NodeResumed,
    NodeReturned,
)
from weft.model.ids import NodeId
from weft.model.node import Node, NodeDescription, NodeStatus
from weft.model.remedy import rename_remedy


def existing_node(view: View, node_id: NodeId) -> Node:
    """The node. Raises `ClusterNotFound` or `NodeNotFound`."""
    node = view.nodes.get(node_id)
    if node is not None:
        return node
    if view.cluster is None:
        raise ClusterNotFound("no cluster exists; create one with POST /cluster")
    raise NodeNotFound(f"node {node_id} is not in the cluster", node_id=node_id)


def is_machine(view: View, node_id: NodeId) -> bool:
    """Whether this is a `weft node`, and not a program or a node of the original APIs. Older ones have no key."""
    node = view.nodes.get(node_id)
    return node_id in view.machines or (node is not None and node.incarnation is not None and node.lend_bytes > 0)


def describe_joining(command: RegisterNode, context: DecisionContext) -> list[Event]:
    """The events that add a node, and its endpoint if the command has one."""
    events: list[Event] = [NodeRegistered(node=command.node, at_ms=context.now_ms)]
    if command.endpoint is not None:
        events.append(EndpointRegistered(node_id=command.node.node_id, half=command.endpoint))
    return events


def decide_register_node(view: View, command: RegisterNode, context: DecisionContext) -> tuple[Event, ...]:
    """Add a node through the cluster API. A node that another API has registered only adds this API's fields."""
    if view.cluster is None:
        raise ClusterNotFound("no cluster exists; create one with POST /cluster")
    said = command.node
    if said.lend_bytes:  # The original API has no such field, so its nodes can always register.
        check_admitted(view, said.node_id)
    node = view.nodes.get(said.node_id)
    if node is None:
        return tuple(describe_joining(command, context))
    if node.machine is not None:
        raise NodeExists(f"node {node.node_id} is already in the cluster", node_id=node.node_id)
    events: list[Event] = [NodeDescribed(node_id=node.node_id, machine=said.machine)]
    if said.lend_bytes != node.lend_bytes:
        events.append(LendingChanged(node_id=node.node_id, lend_bytes=said.lend_bytes))
    if command.endpoint is not None:
        events.append(EndpointRegistered(node_id=node.node_id, half=command.endpoint))
    return tuple(events)


def decide_describe_node(view: View, command: DescribeNode, context: DecisionContext) -> tuple[Event, ...]:
    """Replace the fields of a node that one API owns, or register the node. The same fields again change nothing.

    A node that registers at the node API is alive and wants work, so this also brings it online and ends a drain.
    """
    node = view.nodes.get(command.node_id)
    if node is None:
        return _first_description(view, command, context)
    events: list[Event] = []
    engines = command.engines if command.engines != node.engines else None
    storage = command.storage if command.storage != node.storage else None
    if engines is not None or storage is not None:
        events.append(NodeDescribed(node_id=node.node_id, engines=engines, storage=storage))
    if command.engines is not None:
        if node.drained:
            events.append(NodeResumed(node_id=node.node_id))
        if node.status is NodeStatus.OFFLINE:
            events.append(NodeReturned(node_id=node.node_id))
    return tuple(events)


def decide_drain_node(view: View, command: DrainNode, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Drain a node. Draining it again changes nothing."""
    node = existing_node(view, command.node_id)
    return () if node.drained else (NodeDrained(node_id=node.node_id),)


def decide_resume_node(view: View, command: ResumeNode, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """End a node's drain, so that it gets work again, or a machine's ban."""
    if readmitted := readmission(view, command.node_id, command.key or None):
        return readmitted
    node = existing_node(view, command.node_id)
    return (NodeResumed(node_id=node.node_id),) if node.drained else ()


def decide_purge_node(view: View, command: PurgeNode, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Remove an offline node, unless it holds part of a region: it may come back with its memory intact."""
    node = view.nodes.get(command.node_id)
    if node is None or step(Standing(node.status), Signal.PURGE) is not Standing.GONE:
        return ()
    return () if node.node_id in view.holdings else (NodeRemoved(node_id=node.node_id),)


def decide_remove_node(view: View, command: RemoveNode, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    existing_node(view, command.node_id)
    return (NodeRemoved(node_id=command.node_id),)


def decide_ban_machine(view: View, command: BanMachine, _: DecisionContext) -> tuple[Event, ...]:
    """Remove a node, and keep it out if it is a machine.

    Its key stays out under every name, unless another member has it too: a second node of that machine, or a clone.
    """
    node_id = command.node_id
    if not is_machine(view, node_id):
        return (NodeRemoved(node_id=existing_node(view, node_id).node_id),)
    removed = removed_keys(view)
    keys = tuple(
        key
        for key, names in names_of(view, keys_of(view, node_id)).items()
        if key != command.spared_key
        and key not in removed
        and all(one == node_id or one not in view.nodes for one in names)
    )
    record, shares_key = (
        machine_of(view, node_id),
        any(key not in removed and key not in keys for key in keys_of(view, node_id)),
    )
    is_new = keys or not record.is_banned or shares_key != bool(record.shares_key)
    event = MachineBanned(
        node_id=node_id,
        keys=keys or msgspec.UNSET,
        shares_key=shares_key or msgspec.UNSET,
        shares_host=(shares_key and command.shares_host) or msgspec.UNSET,
    )
    banned = (event,) if is_new else ()
    return (*banned, NodeRemoved(node_id=node_id)) if node_id in view.nodes else banned


def decide_present_key(view: View, command: PresentKey, context: DecisionContext) -> tuple[Event, ...]:
    """Record a key that is new for a node's name. It replaces none: the operator decides which one to trust.

    A removed machine that has joined under another name is removed again, unless that name is also another machine's.
    """
    node_id = existing_node(view, command.node_id).node_id
    known, removed = keys_of(view, node_id), removed_keys(view)
    if command.key in removed and all(key in removed for key in known):
        return MachineBanned(node_id=node_id), NodeRemoved(node_id=node_id)
    if command.key in known:
        return ()
    if node_id not in view.machines and len(view.machines) >= MACHINES_MAX:
        raise InvalidField(f"{MACHINES_MAX} machines have keys; a rotation forgets those that have left", field="key")
    return (NodeDescribed(node_id=node_id, key=KnownKey(key=command.key, since_ms=context.now_ms)),)


def decide_admit_beat(view: View, command: AdmitBeat, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Record what a heartbeat changes: a restart, a return, the lent size or a drain."""
    node = existing_node(view, command.node_id)
    if command.incarnation is not None and command.incarnation in node.retired:
        raise IncarnationRetired(
            f"node {node.node_id} has been restarted as another process; stop this process, or "
            f"{rename_remedy(command.lend_bytes)}",
            node_id=node.node_id,
        )
    events: list[Event] = []
    if command.incarnation is not None and node.incarnation != command.incarnation:
        events.append(NodeIncarnated(node_id=node.node_id, incarnation=command.incarnation))
    elif node.status is NodeStatus.OFFLINE:
        events.append(NodeReturned(node_id=node.node_id))
    elif node.status is NodeStatus.JOINING or not node.is_watched:
        # In the log, so that a later coordinator also expects further heartbeats from this node.
        events.append(NodeAppeared(node_id=node.node_id))
    if command.lend_bytes is not None and command.lend_bytes != node.lend_bytes:
        events.append(LendingChanged(node_id=node.node_id, lend_bytes=command.lend_bytes))
    if command.draining and not node.drained:
        events.append(NodeDrained(node_id=node.node_id))
    return tuple(events)


def decide_give_up_node(view: View, command: GiveUpNode, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Mark a silent node offline, unless it has restarted since."""
    node = view.nodes.get(command.node_id)
    if node is None or node.incarnation != command.incarnation or node.status is NodeStatus.OFFLINE:
        return ()
    return (NodeLost(node_id=node.node_id),)


def apply_node_registered(draft: Draft, event: NodeRegistered) -> None:
    """Add the node, without an incarnation yet."""
    said = event.node
    draft.nodes.put(
        said.node_id,
        Node(
            node_id=said.node_id,
            status=said.status,
            machine=said.machine,
            lend_bytes=said.lend_bytes,
            reserved_bytes=0,
            incarnation=None,
            retired=(),
            generation=draft.generation,
            joined_at_ms=event.at_ms,
            engines=said.engines,
            storage=said.storage,
            drained=said.status is NodeStatus.DRAINING,
        ),
    )


def apply_node_described(draft: Draft, event: NodeDescribed) -> None:
    """Replace the groups of fields that the event has."""
    node = _row(draft, event.node_id)
    changed = msgspec.structs.replace(
        node,
        machine=event.machine if event.machine is not None else node.machine,
        engines=event.engines if event.engines is not None else node.engines,
        storage=event.storage if event.storage is not None else node.storage,
    )
    draft.nodes.put(event.node_id, changed)
    if event.key is not msgspec.UNSET:
        record_node_key(draft, event.node_id, event.key)


def apply_node_appeared(draft: Draft, event: NodeAppeared) -> None:
    """Mark the node as online, and expect heartbeats from it from now on."""
    _signal(draft, event.node_id, Signal.BEAT)
    draft.nodes.put(event.node_id, msgspec.structs.replace(_row(draft, event.node_id), appeared=True))


def apply_node_drained(draft: Draft, event: NodeDrained) -> None:
    """Give the node nothing new, even after it was silent and returned."""
    _signal(draft, event.node_id, Signal.DRAIN, drained=True)


def apply_node_resumed(draft: Draft, event: NodeResumed) -> None:
    """Allow new work for the node."""
    _signal(draft, event.node_id, Signal.RESUME, drained=False)


def apply_node_removed(draft: Draft, event: NodeRemoved) -> None:
    """Remove the node, then what it held, then its endpoint. Its row goes first, so that its extents count as lost."""
    node = _row(draft, event.node_id)
    draft.nodes.remove(event.node_id)
    lose_holdings(draft, event.node_id, f"node {event.node_id} was removed")
    lose_replicas(draft, node)
    remove_members(draft, event.node_id)
    if event.node_id in draft.endpoints:
        draft.endpoints.remove(event.node_id)
        mark_endpoints_changed(draft)


def apply_node_incarnated(draft: Draft, event: NodeIncarnated) -> None:
    """Begin a new incarnation of the node, which holds nothing yet."""
    node, ledger = _row(draft, event.node_id), draft.ledger
    assert ledger is not None, "a ledger is opened before anything else"
    retired = node.retired
    if node.incarnation is not None:
        retired = (*retired, node.incarnation)[-ledger.policy.retired_count_max :]
    changed = msgspec.structs.replace(
        node,
        status=status_after(node, Signal.BEAT),
        incarnation=event.incarnation,
        retired=retired,
        reserved_bytes=0,
        generation=draft.generation,
    )
    draft.nodes.put(node.node_id, changed)
    # The text becomes part of the state and its digest, so it must stay as earlier versions wrote it.
    lose_holdings(draft, node.node_id, f"node {node.node_id} started anew while it was being planned on")
    if node.incarnation is not None:
        _end_queue_pairs(draft, node.node_id)


def apply_node_lost(draft: Draft, event: NodeLost) -> None:
    """Mark the node as offline."""
    _signal(draft, event.node_id, Signal.TIMEOUT)


def apply_node_returned(draft: Draft, event: NodeReturned) -> None:
    """Mark the node as online again. It is the same incarnation, so it still holds its extents."""
    _signal(draft, event.node_id, Signal.BEAT)


def apply_lending_changed(draft: Draft, event: LendingChanged) -> None:
    """Set how much memory the node lends."""
    draft.nodes.put(event.node_id, msgspec.structs.replace(_row(draft, event.node_id), lend_bytes=event.lend_bytes))


def _end_queue_pairs(draft: Draft, node_id: NodeId) -> None:
    """Remove the queue pair of an ended incarnation, because peers that used it would wait for an answer.

    The TCP half stays, since the next incarnation mostly listens at the same address. An endpoint without one is
    removed.
    """
    endpoint = draft.endpoints.get(node_id)
    if endpoint is None or endpoint.rdma is None:
        return
    if endpoint.tcp is None:
        draft.endpoints.remove(node_id)
    else:
        version = endpoint.version + 1
        left = msgspec.structs.replace(endpoint, preferred=TransportType.TCP, rdma=None, version=version)
        draft.endpoints.put(node_id, left)
    mark_endpoints_changed(draft)


def _first_description(view: View, command: DescribeNode, context: DecisionContext) -> tuple[Event, ...]:
    """Register a node through an API without clusters. It is joining until its first heartbeat, if it will send any."""
    described = NodeDescription(
        node_id=command.node_id,
        status=NodeStatus.ONLINE if command.engines is None else NodeStatus.JOINING,
        machine=None,
        lend_bytes=0,
        engines=command.engines,
        storage=command.storage,
    )
    registered = NodeRegistered(node=described, at_ms=context.now_ms)
    if view.cluster is not None:
        return (registered,)
    return (ClusterFounded(name=command.cluster_name, at_ms=context.now_ms), registered)


def _signal(draft: Draft, node_id: NodeId, signal: Signal, drained: bool | None = None) -> None:
    """Apply a signal to a node's status."""
    node = _row(draft, node_id)
    status = status_after(node, signal)
    if drained is None:
        changed = msgspec.structs.replace(node, status=status)
    else:
        changed = msgspec.structs.replace(node, status=status, drained=drained)
    draft.nodes.put(node_id, changed)


def _row(draft: Draft, node_id: NodeId) -> Node:
    node = draft.nodes.get(node_id)
    assert node is not None, "only an existing node changes"
    return node
