"""Ends attachments whose lease has lapsed, once others need what they hold.

A program that was stopped for a while (Ctrl-Z, a laptop's closed lid) renews no lease, and expects its memory to be
there when it goes on. So the end of a lease closes nothing by itself. The attachment is closed when another program
attaches, seals or deletes the region, when a new region has no space, or when extents have to move, because moving them
would wait for the silent program.

What if the program never comes back, and nothing of this happens? Its memory is released after a week.
"""

from typing import Final

from weft.coordinator.liveness.leases import Leases
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.model.attachment import Closing
from weft.model.commands import CloseAttachment
from weft.model.errors import Rejected
from weft.model.ids import RegionId, RegionName
from weft.model.region import Region

_KEPT_MS_MAX: Final = 7 * 24 * 3_600_000
"""How long an attachment stays open after its lease has ended, if nothing else needs it: longer than a weekend."""
_RELEASE_MS_MAX: Final = 10_000
"""How long lenders may take to release the memory for which a new region waits."""


class LapsedAttachments:
    """The open attachments whose lease has ended."""

    def __init__(self, writer: Writer, leases: Leases, changes: Changes) -> None:
        self._writer = writer
        self._leases = leases
        self._changes = changes

    def due(self) -> list[CloseAttachment]:
        """The commands that close those that keep extents from moving, and those that lapsed long ago."""
        forgotten = set(self._leases.lapsed(_KEPT_MS_MAX))
        return [
            command for region, command in self._lapsed() if command.attachment_id in forgotten or _is_moving(region)
        ]

    async def release(self, name: RegionName) -> None:
        """Close those of a region, because another program wants the region."""
        for region, command in self._lapsed():
            if region.name == name:
                await self._close(command)

    async def make_room(self) -> bool:
        """Close those of temporary regions, and wait for the memory. Returns whether there were any."""
        ended: list[RegionId] = []
        for region, command in self._lapsed():
            if region.temporary:
                await self._close(command)
                ended.append(region.region_id)
        regions = self._writer.state.regions
        await self._changes.until(lambda: all(region_id not in regions for region_id in ended), _RELEASE_MS_MAX)
        return bool(ended)

    async def _close(self, command: CloseAttachment) -> None:
        try:
            await self._writer.submit(command, internal_cause("lapsed"))
        except Rejected:
            return  # It was closed meanwhile.

    def _lapsed(self) -> list[tuple[Region, CloseAttachment]]:
        state = self._writer.state
        found = []
        for attachment_id in self._leases.lapsed():
            attachment = state.attachments.get(attachment_id)
            region = state.regions.get(attachment.region_id) if attachment is not None else None
            if region is not None:
                command = CloseAttachment(region=region.name, attachment_id=attachment_id, reason=Closing.LAPSED)
                found.append((region, command))
        return found


def _is_moving(region: Region) -> bool:
    """Whether extents are copied or have a replica too many, which waits until every program uses the new layout."""
    return bool(region.copies) or any(
        len(extent.replicas) > region.replicas_wanted for extent in region.layout.extents()
    )
