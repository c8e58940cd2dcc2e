"""The HTTP handlers for the members of ranges."""

import re
from dataclasses import dataclass

from weft.api.ranges import RangeInfo, RangeMemberInfo
from weft.api.server import Call
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.range import is_offline
from weft.model.commands import JoinRange, LeaveRange
from weft.model.errors import InvalidField
from weft.model.ids import format_incarnation, parse_incarnation, parse_node_id
from weft.model.range import RangeId, RangeKey


@dataclass
class RangeHandlers:
    """Handles requests for ranges."""

    _writer: Writer

    async def join_range(self, call: Call) -> RangeInfo:
        """POST /ranges."""
        body = call.body
        command = JoinRange(
            key=RangeKey(name=body.name, size_bytes=body.size_bytes, total_nodes=body.total_nodes),
            node_id=parse_node_id(body.node_id),
            incarnation=parse_incarnation(body.incarnation),
            host=body.host,
            port=body.port,
        )
        await self._writer.submit(command, call.cause)
        return self._describe(command.key.range_id)

    async def get_range(self, call: Call) -> RangeInfo:
        """GET /ranges/{range_id}."""
        return self._describe(RangeId(call.path["range_id"]))

    async def leave_range(self, call: Call) -> RangeInfo:
        """DELETE /ranges/{range_id}/members/{serial}."""
        if re.fullmatch("[0-9]{1,18}", call.path["serial"]) is None:
            raise InvalidField("a serial must be the number that POST /ranges gave the member", field="serial")
        command = LeaveRange(range_id=RangeId(call.path["range_id"]), serial=int(call.path["serial"]))
        await self._writer.submit(command, call.cause)
        return self._describe(command.range_id)

    def _describe(self, range_id: RangeId) -> RangeInfo:
        state = self._writer.state
        found = state.ranges.get(range_id)
        members = [
            RangeMemberInfo(
                serial=member.serial,
                node_id=int(member.node_id),
                incarnation=format_incarnation(member.incarnation),
                host=member.host,
                port=member.port,
                is_offline=is_offline(state, member),
            )
            for member in (() if found is None else found.members)
        ]
        return RangeInfo(range_id=range_id, newest=state.range_serial, members=members)
