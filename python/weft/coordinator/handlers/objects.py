"""The HTTP handlers for objects: register, delete, show and list them, choose targets for copies, mark copies."""

from collections.abc import Mapping
from typing import Final

from weft.api.nodes import Done
from weft.api.objects import ObjectInfo, ObjectList, ObjectState, ObjectTargets, Upload
from weft.api.server import Call
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.object import existing_object
from weft.ledger.core.object_placement import targets
from weft.ledger.core.object_repair_index import Need
from weft.ledger.core.object_repair_plan import Health, health
from weft.ledger.core.object_stores import StoreNode
from weft.model.commands import DeleteObject, MarkHealed, MarkMissing, RegisterObject
from weft.model.ids import NodeId, parse_node_id
from weft.model.object import StoredObject, parse_object_hash

_STATES: Final[Mapping[Health, ObjectState]] = {
    Health.HEALTHY: "healthy",
    Health.UNDER_REPLICATED: "under_replicated",
    Health.ABSENT: "absent",
}
"""The API's name for each state. Deleted objects are not shown."""


class ObjectHandlers:
    """Handles requests for objects and their copies."""

    def __init__(self, writer: Writer, changes: Changes, repair: ObjectRepair) -> None:
        self._writer = writer
        self._changes = changes
        self._repair = repair

    async def register_object(self, call: Call) -> Done:
        """POST /object/register."""
        body = call.body
        command = RegisterObject(
            object_hash=parse_object_hash(body.hash), size_bytes=body.size, replicas_wanted=body.rf
        )
        await self._writer.submit(command, call.cause)
        return Done()

    async def begin_upload(self, call: Call) -> Upload:
        """POST /objects."""
        await self.register_object(call)
        found = existing_object(self._writer.state, parse_object_hash(call.body.hash))
        return Upload(object=object_info(found, self._repair.nodes), targets=self._targets(found, []))

    async def show_object_holders(self, call: Call) -> ObjectInfo:
        """GET /objects/{hash}/holders."""
        object_hash, nodes = parse_object_hash(call.path["hash"]), set(_node_ids(call.query.nodes, "nodes"))
        await self._changes.until(
            lambda: nodes.issubset(existing_object(self._writer.state, object_hash).replicas), call.query.wait_ms
        )
        return await self.show_object(call)

    async def delete_object(self, call: Call) -> Done:
        """DELETE /object/{hash}. It is gone at once; holders delete their copies after their next heartbeat."""
        command = DeleteObject(object_hash=parse_object_hash(call.path["hash"]))
        await self._writer.submit(command, call.cause)
        self._repair.replan_when_due()
        return Done()

    async def show_object(self, call: Call) -> ObjectInfo:
        """GET /object/{hash}."""
        found = existing_object(self._writer.state, parse_object_hash(call.path["hash"]))
        return object_info(found, self._repair.nodes)

    async def show_object_targets(self, call: Call) -> ObjectTargets:
        """GET /objects/{hash}/targets."""
        found = existing_object(self._writer.state, parse_object_hash(call.path["hash"]))
        return self._targets(found, _node_ids(call.query.without, "without"))

    def _targets(self, found: StoredObject, without: list[NodeId]) -> ObjectTargets:
        chosen = targets(found, self._repair.nodes, self._repair.takers, without)
        few = found.replicas_wanted - len(chosen)
        passed_over = self._repair.passed_over(found, {*chosen, *without}, few) if few > 0 else {}
        reasons = {str(node_id): why for node_id, why in passed_over.items()}
        return ObjectTargets(hash=found.object_hash, targets=list(chosen), passed_over=reasons)

    async def mark_replica_missing(self, call: Call) -> Done:
        """POST /replica/mark_missing. If the node can verify its copy, it is asked to, and its report decides."""
        object_hash, node_id = parse_object_hash(call.body.hash), parse_node_id(call.body.node_id)
        self._check_leader()
        if not self._repair.can_verify(node_id, object_hash, now=True):
            await self._writer.submit(MarkMissing(object_hash=object_hash, node_id=node_id), call.cause)
        self._repair.doubt(node_id, object_hash)
        return Done()

    async def mark_replica_healed(self, call: Call) -> Done:
        """POST /replica/mark_healed. A node with an object store is asked to verify, as in `mark_missing`.

        A copy that does not exist must not be recorded even for a moment, because a real one could be deleted as
        surplus.
        """
        object_hash, node_id = parse_object_hash(call.body.hash), parse_node_id(call.body.node_id)
        self._check_leader()
        if self._repair.can_verify(node_id, object_hash):
            existing_object(self._writer.state, object_hash)
        else:
            await self._writer.submit(MarkHealed(object_hash=object_hash, node_id=node_id), call.cause)
        self._repair.doubt(node_id, object_hash)
        return Done()

    def _check_leader(self) -> None:
        """Raise the writer's refusal unless this coordinator is the leader, the only one that nodes report to."""
        if not self._writer.is_leader:
            raise self._writer.refusal()

    async def list_objects(self, call: Call) -> ObjectList:
        """GET /objects, a page of them."""
        query, nodes, replication = call.query, self._repair.nodes, self._repair.replication
        if query.under_replicated or query.absent:
            page = replication.page_of(
                query.after, query.limit + 1, under_replicated=query.under_replicated, absent=query.absent
            )
        else:
            page = replication.page(query.after, query.limit + 1)
        return ObjectList(
            objects=[object_info(one, nodes) for one in page[: query.limit]],
            next=page[query.limit - 1].object_hash if len(page) > query.limit else None,
            total=len(self._writer.state.objects) - replication.deleted_count,
            under_replicated=replication.under_replicated_count(),
            absent=replication.count(Need.ABSENT),
            deleting=replication.deleted_count,
            healing=len(self._repair.plan.copies),
            stores=len(nodes.free_space),
            free_bytes=nodes.free_space.total(),
            used_bytes=self._repair.used_bytes(),
        )


def _node_ids(text: str, field: str) -> list[NodeId]:
    return [parse_node_id(node_id, field) for node_id in text.split(",") if node_id]


def object_info(found: StoredObject, nodes: Mapping[NodeId, StoreNode]) -> ObjectInfo:
    """An object as the API shows it. `nodes` are the stores that are online."""
    return ObjectInfo(
        hash=found.object_hash,
        size=found.size_bytes,
        replicas=[node_id for node_id in found.replicas if node_id in nodes],
        rf=found.replicas_wanted,
        state=_STATES[health(found, nodes)],
        offline=[node_id for node_id in found.replicas if node_id not in nodes],
    )
