"""The HTTP handlers for the attributes of arrays."""

from dataclasses import dataclass

from weft.api.attributes import AttributesBody, AttributesInfo, AttributesQuery, AttributesStored
from weft.api.regions import region_info
from weft.api.server import Call
from weft.coordinator.liveness.last_use import LastUse
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.array_attributes import array_with_id
from weft.model.commands import ChangeAttributes
from weft.model.errors import RegionNotFound
from weft.model.ids import RegionId, RegionName, parse_region_name
from weft.model.region import Region


@dataclass
class AttributeHandlers:
    """Only the writer answers, so a read sees every change that has returned."""

    _writer: Writer
    _last_use: LastUse

    async def show_attributes(self, call: Call) -> AttributesInfo:
        """GET /regions/{name}/attributes."""
        region = self._array(parse_region_name(call.path["name"]), call.query)
        self._last_use.note(region)
        return AttributesInfo(values=dict(region.attributes))

    async def change_attributes(self, call: Call) -> AttributesStored:
        """POST /regions/{name}/attributes."""
        name, body = parse_region_name(call.path["name"]), call.body
        command = ChangeAttributes(
            name=name,
            region_id=self._array(name, body).region_id,
            values=tuple(body.values.items()),
            removed=tuple(body.removed),
            clears=body.clears,
        )
        await self._writer.submit(command, call.cause)
        return AttributesStored(region_id=command.region_id)

    def _array(self, name: RegionName, wanted: AttributesQuery | AttributesBody) -> Region:
        region = array_with_id(self._writer.state, name, RegionId(wanted.region_id))
        # A log that was begun again repeats the ids of the one before.
        if region_info(region, []).created_at != wanted.created_at:
            raise RegionNotFound(f"array {name!r} was deleted, and its name was reused; open it again", region=name)
        return region
