"""The HTTP handlers for arrays and shared values. A grant is not an event: see `ledger.core.array_generations`."""

import asyncio
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from weft.api.arrays import ArrayGrant
from weft.api.regions import RegionInfo, region_info
from weft.api.server import Call
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.handlers.regions import lender_endpoints, silent_lenders
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.liveness.last_use import LastUse
from weft.coordinator.liveness.leases import LEASE_MS
from weft.coordinator.liveness.refusals import Refusals
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.array_generations import takes_writers
from weft.ledger.core.array_length import refuse_if_mapped
from weft.ledger.core.followers import has_followers
from weft.ledger.core.region import existing_region, usable_region
from weft.model.attachment import Mode, Right
from weft.model.commands import Command, PublishRegion, SealRegion
from weft.model.errors import NotYet, RegionNotFound
from weft.model.grant import Grant
from weft.model.ids import NodeId, RegionName, parse_region_name, refuse_dot_segment
from weft.model.region import Region, RegionState
from weft.model.version import VERSION
from weft.runtime.interfaces import Clock

_PLANNED_MS_MAX: Final = 100
"""Lenders reserve a small array within milliseconds, so its creator waits for that and gets a grant in one request."""


@dataclass
class ArrayHandlers:
    """Handles requests for arrays. `keys` sign the grants."""

    _writer: Writer
    _beats: Heartbeats
    _lapsed: LapsedAttachments
    _changes: Changes
    _clock: Clock
    _keys: ClusterKeys
    _last_use: LastUse

    def __post_init__(self) -> None:
        self._refusals = Refusals(self._writer, self._beats, self._changes)

    async def grant_array(self, call: Call) -> ArrayGrant:
        """POST /regions/{name}/grants."""
        name, body = parse_region_name(call.path["name"]), call.body
        await self._changes.until(lambda: not self._is_planned(name), _PLANNED_MS_MAX)
        region = usable_region(self._writer.state, name)
        if not region.sealed and not takes_writers(region):
            await self._lapsed.release(name)
        # Under an older grant, a lender may have failed only because it gave up its extent.
        if body.failed and body.generation == (region := self._array(name)).floor:
            await self._refusals.give_up(region, body.holder, frozenset(map(NodeId, body.failed)))
        state, region = self._writer.state, self._array(name)
        assert state.ledger is not None, "a region is planned in a ledger"
        if region.rows is not None and not body.forwards:
            # It would reach rows that are gone, and read lost ones as zeros.
            raise NotYet(f"array {name!r} was resized or repaired, which needs Weft {VERSION}, not 0.5.0; upgrade")
        self._last_use.note(region)
        rights = Right.READ if region.sealed and not body.repair else Right.READ | Right.WRITE
        if Right.WRITE in rights and body.forwards and has_followers(region):
            rights |= Right.FORWARD
        grant = Grant(
            cluster_id=state.ledger.cluster_id,
            region_id=region.region_id,
            generation=region.floor,
            mode=Mode.SHARED,
            rights=rights,
            holder=body.holder,
            expires_at_ms=self._clock.now_ms() + LEASE_MS,
        )
        region = structs.replace(
            region,
            copies=tuple(copy for copy in region.copies if copy.is_filling),
            lost_extents=(*region.lost_extents, *region.pending_extents),
        )
        return ArrayGrant(
            grant=self._keys.mint(grant),
            generation=region.floor,
            cluster_id=state.ledger.cluster_id.hex(),
            region=region_info(region, [], silent=silent_lenders(region, self._beats.silent())),
            endpoints=lender_endpoints(state, region),
            is_current=self._writer.holds_lease,
            rows=region.rows,
        )

    async def publish_region(self, call: Call) -> RegionInfo:
        """POST /regions/{name}/publish."""
        name, alias = parse_region_name(call.path["name"]), parse_region_name(call.body.alias, "alias")
        refuse_dot_segment(alias)
        commands: list[Command] = [PublishRegion(name=name, alias=alias, keeps_existing=call.body.keeps_existing)]
        if call.body.seals and _is_staged(existing_region(self._writer.state, name)):
            commands.insert(0, SealRegion(name=name))
        # In one batch, they wake the lenders once.
        await asyncio.gather(*(self._writer.submit(command, call.cause) for command in commands))
        return region_info(existing_region(self._writer.state, name), [])

    def _is_planned(self, name: RegionName) -> bool:
        return existing_region(self._writer.state, name).state is RegionState.PLANNED

    def _array(self, name: RegionName) -> Region:
        """The array of this name, if its elements may be accessed now."""
        region = usable_region(self._writer.state, name)
        if region.array is None:
            raise RegionNotFound(f"region {name!r} is not an array; attach it instead", region=name)
        refuse_if_mapped(self._writer.state, region, name)
        return region


def _is_staged(region: Region) -> bool:
    """Whether a region is a temporary array that was never mapped, and so has no interrupted flush."""
    return region.temporary and region.array is not None and not region.generation
