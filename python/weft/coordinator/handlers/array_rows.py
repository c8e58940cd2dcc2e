"""The HTTP handlers that resize and repair arrays."""

from dataclasses import dataclass

from msgspec import structs

from weft.api.array_rows import MEMORY_WAIT_MS, Resized
from weft.api.nodes import Done
from weft.api.server import Call
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.array_length import existing_array
from weft.ledger.core.region import refuse_if_pending
from weft.model.array_rows import NO_HISTORY
from weft.model.commands import ClearRows, RepairArray, ReserveRows, ResizeArray, RewriteRows
from weft.model.errors import CapacityExceeded, RegionNotReady
from weft.model.events import ArrayGrown
from weft.model.ids import RegionId, RegionName, parse_region_name


@dataclass
class ArrayRowHandlers:
    """Each request takes at most one step towards memory. Its caller repeats it while the array is `growing`."""

    _writer: Writer
    _beats: Heartbeats
    _lapsed: LapsedAttachments
    _reachability: Reachability
    _changes: Changes

    async def resize_array(self, call: Call) -> Resized:
        """POST /regions/{name}/rows."""
        name, body = parse_region_name(call.path["name"]), call.body
        await self._lapsed.release(name)
        command = ResizeArray(
            name=name,
            region_id=body.region_id,
            row_bytes=body.row_bytes,
            rows=body.rows,
            appends=body.appends,
            seen_position=body.seen_position,
        )
        try:
            answer = await self._writer.submit(command, call.cause)
        except RegionNotReady as error:
            if error.facts["state"] != "growing":
                raise
            size_bytes = int(error.facts.get("size_bytes", 0))
            await self._provide(ReserveRows(name=name, region_id=body.region_id, size_bytes=size_bytes))
            answer = await self._writer.submit(command, call.cause)
        region, array = existing_array(self._writer.state, name, body.region_id)
        for event in answer.events:
            if isinstance(event, ArrayGrown):
                first_row, rows, cut_count = event.first_row, event.rows, event.cut_count
                break
        else:
            first_row, rows, cut_count = array.rows, array.rows, (region.rows or NO_HISTORY).cut_count
        return Resized(first_row=first_row, rows=rows, cut_count=cut_count, generation=region.floor)

    async def report_cleared_rows(self, call: Call) -> Done:
        """POST /regions/{name}/cleared."""
        name, body = parse_region_name(call.path["name"]), call.body
        await self._writer.submit(ClearRows(name=name, region_id=body.region_id, cut_count=body.cut_count), call.cause)
        return Done()

    async def repair_array(self, call: Call) -> Done:
        """POST /regions/{name}/repair."""
        name, body = parse_region_name(call.path["name"]), call.body
        await self._lapsed.release(name)
        await self._await_lenders(name, body.region_id)
        await self._provide(RepairArray(name=name, region_id=body.region_id, row_bytes=body.row_bytes))
        return Done()

    async def report_rewritten_rows(self, call: Call) -> Done:
        """POST /regions/{name}/rewritten."""
        name, body = parse_region_name(call.path["name"]), call.body
        command = RewriteRows(name=name, region_id=body.region_id, cut_count=body.cut_count, rows=tuple(body.rows))
        await self._writer.submit(command, call.cause)
        return Done()

    async def _provide(self, command: ReserveRows | RepairArray) -> None:
        """Place extents, and wait for their memory. Raises RegionNotReady with the state `growing` or `failed`."""
        await self._reachability.settle()
        command = structs.replace(command, cut_off=self._reachability.cut_off(), avoided=self._beats.avoided)
        try:
            await self._writer.submit(command, internal_cause("rows"))
        except CapacityExceeded:
            if not await self._lapsed.make_room():
                raise
            await self._writer.submit(command, internal_cause("rows"))
        await self._await_lenders(command.name, command.region_id)
        region, _ = existing_array(self._writer.state, command.name, command.region_id)
        if region.lost_extents and region.error is not None:
            raise RegionNotReady(region.error, region=command.name, state="failed")

    async def _await_lenders(self, name: RegionName, region_id: RegionId) -> None:
        def is_settled() -> bool:
            region = self._writer.state.regions.get(region_id)
            return region is None or not region.pending_extents

        await self._changes.until(is_settled, MEMORY_WAIT_MS // 2)
        refuse_if_pending(existing_array(self._writer.state, name, region_id)[0])
