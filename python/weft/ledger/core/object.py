"""Objects: registered by clients, and held by the nodes that report a copy.

The first registration of a hash sets its size and its wanted number of copies. A later one can only raise that number,
so that each client gets as many copies as it asked for. A copy is recorded when its holder
reports it, never because a plan wanted it. It is removed from the record when the holder reports it gone, a client
marks it missing, or the node leaves the cluster. A node that is only offline keeps its copies in the record, since they
come back with it.

Readers no longer see a deleted object at once, but its row stays until every holder has reported its copy gone. So an
offline node learns of the deletion when it comes back, however long that takes and whichever coordinator is the writer
then. A node that leaves the cluster takes its disk along: its copies are removed from the record, and the row remembers
the node in `left`, so that it learns of the deletion if it ever returns. What if it never does? The number of such
nodes per object is limited, and so is the number of deleted objects that wait only for them; the oldest are forgotten
first.

A hash cannot be registered again while online holders still have to delete their copies, because a copy that is about
to be deleted must not be taken for a new one. Offline holders are not waited for, since what they bring back has the
same bytes.
"""

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.silent_nodes import is_offline
from weft.ledger.core.state import Draft, View
from weft.model.commands import DeleteObject, MarkHealed, MarkMissing, RegisterObject, ReportReplicas
from weft.model.errors import NodeNotFound, ObjectBeingDeleted, ObjectNotFound
from weft.model.events import Event, ObjectDeleted, ObjectRegistered, ReplicaAdded, ReplicaRemoved
from weft.model.ids import NodeId
from weft.model.node import Node
from weft.model.object import GONE_REASONS, ObjectHash, StoredObject, is_content_hash


def existing_object(view: View, object_hash: ObjectHash) -> StoredObject:
    """The object. Raises `ObjectNotFound`, also for a deleted one."""
    found = view.objects.get(object_hash)
    if found is None or found.deleting:
        raise ObjectNotFound("not found", hash=object_hash)
    return found


def decide_register_object(view: View, command: RegisterObject, context: DecisionContext) -> tuple[Event, ...]:
    """Register a hash. Registering it again can only raise the wanted number of copies.

    The same hash means the same bytes. A name that is not a SHA-256 does not, so nothing changes for such an object.
    """
    found = view.objects.get(command.object_hash)
    if found is not None and not found.deleting:
        if command.replicas_wanted <= found.replicas_wanted or not is_content_hash(found.object_hash):
            return ()
        return (
            ObjectRegistered(
                object_hash=found.object_hash,
                size_bytes=found.size_bytes,
                replicas_wanted=command.replicas_wanted,
                at_ms=found.registered_at_ms,
            ),
        )
    if found is not None and (there := [node_id for node_id in found.replicas if not is_offline(view, node_id)]):
        raise ObjectBeingDeleted(
            f"object {command.object_hash} was deleted, and {', '.join(there)} still has to delete its copy; try again",
            hash=command.object_hash,
            nodes=there,
        )
    return (
        ObjectRegistered(
            object_hash=command.object_hash,
            size_bytes=command.size_bytes,
            replicas_wanted=command.replicas_wanted,
            at_ms=context.now_ms,
        ),
    )


def decide_delete_object(view: View, command: DeleteObject, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Delete an object. Deleting it again changes nothing. Raises `ObjectNotFound`."""
    found = view.objects.get(command.object_hash)
    if found is None:
        raise ObjectNotFound("not found", hash=command.object_hash)
    return () if found.deleting else (ObjectDeleted(object_hash=found.object_hash),)


def decide_mark_missing(view: View, command: MarkMissing, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Remove a node's copy from the record. A copy that is not recorded is missing already."""
    found = view.objects.get(command.object_hash)
    if found is None or command.node_id not in (*found.replicas, *found.left):
        return ()
    return (ReplicaRemoved(object_hash=found.object_hash, node_id=command.node_id, reason="marked"),)


def decide_mark_healed(view: View, command: MarkHealed, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Record a node's copy. Raises `ObjectNotFound` or `NodeNotFound`."""
    found = existing_object(view, command.object_hash)
    if command.node_id not in view.nodes:
        raise NodeNotFound("node not found", node_id=command.node_id)
    if command.node_id in found.replicas:
        return ()
    return (ReplicaAdded(object_hash=found.object_hash, node_id=command.node_id),)


def decide_report_replicas(view: View, command: ReportReplicas, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Record what a node reports about its own copies. Only changes become events.

    An object that is not registered is skipped: a node may bring a disk from another cluster.
    """
    node = view.nodes.get(command.node_id)
    if node is None or node.incarnation != command.incarnation:
        return ()
    events: list[Event] = []
    for object_hash in dict.fromkeys(command.held):
        found = view.objects.get(object_hash)
        if found is not None and node.node_id not in found.replicas:
            events.append(ReplicaAdded(object_hash=object_hash, node_id=node.node_id))
    for object_hash, reason in dict(command.gone).items():
        assert reason in GONE_REASONS, "a copy is gone for a reason that has a name"
        found = view.objects.get(object_hash)
        recorded = found is not None and node.node_id in (*found.replicas, *found.left)
        if recorded and object_hash not in command.held:
            events.append(ReplicaRemoved(object_hash=object_hash, node_id=node.node_id, reason=reason))
    return tuple(events)


def apply_object_registered(draft: Draft, event: ObjectRegistered) -> None:
    """Add the object, or replace its row and keep its copies.

    A deleted object that is registered again may still have copies on offline nodes.
    """
    before = draft.objects.get(event.object_hash)
    draft.objects.put(
        event.object_hash,
        StoredObject(
            object_hash=event.object_hash,
            size_bytes=event.size_bytes,
            replicas_wanted=event.replicas_wanted,
            replicas=before.replicas if before is not None else (),
            registered_at_ms=event.at_ms,
            left=before.left if before is not None else (),
        ),
    )


def apply_object_deleted(draft: Draft, event: ObjectDeleted) -> None:
    """Mark the object as deleted. Copies that were only marked by hand are forgotten, since no node can delete them."""
    found = _row(draft, event.object_hash)
    kept = tuple(node_id for node_id in found.replicas if _could_keep(draft, node_id, found.object_hash))
    _put_or_remove(draft, msgspec.structs.replace(found, deleting=True, replicas=kept))


def apply_replica_added(draft: Draft, event: ReplicaAdded) -> None:
    """Add a copy. Copies are sorted by node id, so that the state's digest does not depend on the order of reports."""
    found = _row(draft, event.object_hash)
    replicas = tuple(sorted({*found.replicas, event.node_id}))
    left = _without(found.left, event.node_id)
    draft.objects.put(event.object_hash, msgspec.structs.replace(found, replicas=replicas, left=left))


def apply_replica_removed(draft: Draft, event: ReplicaRemoved) -> None:
    """Remove a copy."""
    found = _row(draft, event.object_hash)
    replicas, left = _without(found.replicas, event.node_id), _without(found.left, event.node_id)
    _put_or_remove(draft, msgspec.structs.replace(found, replicas=replicas, left=left))


def lose_replicas(draft: Draft, node: Node) -> None:
    """Remove the copies of a node that left, and remember the ones on its disk in `left`.

    This scans every object. Nodes leave rarely, and an index of copies by node would cost time for every copy ever
    made. Deleted objects that wait only for nodes that left are limited here too: between two departures there cannot
    be more of them than there were objects.
    """
    assert draft.ledger is not None, "a ledger is opened before anything else"
    policy = draft.ledger.policy
    for found in list(draft.objects.values()):
        if node.node_id not in found.replicas:
            continue
        left = _without(found.left, node.node_id)
        if node.incarnation is not None and is_content_hash(found.object_hash):
            left = (*left, node.node_id)[-policy.left_nodes_max :]
        replicas = _without(found.replicas, node.node_id)
        _put_or_remove(draft, msgspec.structs.replace(found, replicas=replicas, left=left))
    awaited = [found for found in draft.objects.values() if found.deleting and not found.replicas]
    if (surplus := len(awaited) - policy.deleted_awaited_max) > 0:
        awaited.sort(key=lambda found: (found.registered_at_ms, found.object_hash))
        for found in awaited[:surplus]:
            draft.objects.remove(found.object_hash)


def _without(nodes: tuple[NodeId, ...], node_id: NodeId) -> tuple[NodeId, ...]:
    return tuple(other for other in nodes if other != node_id)


def _put_or_remove(draft: Draft, found: StoredObject) -> None:
    """Store an object, or remove it if it is deleted and no node can have a copy."""
    if found.deleting and not found.replicas and not found.left:
        draft.objects.remove(found.object_hash)
    else:
        draft.objects.put(found.object_hash, found)


def _could_keep(view: View, node_id: NodeId, object_hash: ObjectHash) -> bool:
    """Whether a node could have the object on disk. Copies of nodes without heartbeats were only marked by hand."""
    node = view.nodes.get(node_id)
    return node is not None and node.incarnation is not None and is_content_hash(object_hash)


def _row(draft: Draft, object_hash: ObjectHash) -> StoredObject:
    found = draft.objects.get(object_hash)
    assert found is not None, "only a registered object gains or loses a copy"
    return found
