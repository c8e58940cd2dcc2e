"""Lists this cluster's blobs height by height, from the archive, which `reading` fills from the node as needed.

Nodes prune old blocks and refuse to return them. The archive keeps every blob of this cluster that was read, and
records which heights were read. So a later reader learns that something may be missing, instead of skipping it.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final, NamedTuple

from weft.ledger.availability.archive import Archive, Location
from weft.ledger.availability.layer import Commitment
from weft.ledger.availability.layers.celestia.deadline import Deadline
from weft.ledger.availability.layers.celestia.node import CelestiaNode
from weft.ledger.availability.layers.celestia.node_errors import LAYER, CallFailed, Meaning, failure
from weft.ledger.availability.layers.celestia.reading import BlockReader
from weft.ledger.availability.read_heights import Others, Span
from weft.ledger.journal.envelope import Publisher
from weft.model.errors import BlobDamaged, BlobForeign, BlobMissing
from weft.runtime.interfaces import Clock

_LOCATIONS_MAX: Final = 1 << 20
"""More than sixteen blocks can contain; used as the limit of a query."""


class Found(NamedTuple):
    """One of this cluster's blobs, with its position."""

    location: Location
    blob: bytes


class Height(NamedTuple):
    """This cluster's blobs at one height, in order, and the number of others' blobs.

    `damaged` are blobs that were here once, and that neither the node nor the archive has undamaged.
    """

    height: int
    found: Sequence[Found]
    damaged: Sequence[Commitment]
    foreign_count: int
    foreign_keys: Sequence[str] = ()


class Chain:
    """One namespace of the chain, accessed through one node."""

    def __init__(self, node: CelestiaNode, archive: Archive, publisher: Publisher, clock: Clock, poll_ms: int) -> None:
        self._node = node
        self._archive = archive
        self._publisher = publisher
        self.reader = BlockReader(node, archive, publisher, clock, poll_ms)

    async def held(self, deadline: Deadline) -> Span:
        """The node's lowest and highest block. Ask before reading: it drops what the archive knows of another chain."""
        held = Span(await self.tail(deadline), await self.head(deadline))
        await self._archive.drop_outdated(self._node.chain_id or "", held, self._publisher.public)
        return held

    async def head(self, deadline: Deadline) -> int:
        """The highest block."""
        try:
            return await self._node.head(deadline.check())
        except CallFailed as error:
            raise failure(error) from error

    async def tail(self, deadline: Deadline) -> int:
        """The lowest block that the node still has. A node that is too old to prune has all of them."""
        try:
            return await self._node.tail(deadline.check())
        except CallFailed as error:
            if error.meaning is Meaning.REFUSED and "not found" in str(error):
                return 1
            raise failure(error) from error

    async def lacks_block(self, height: int, deadline: Deadline) -> bool:
        """Whether the node has a height's header, but not its block."""
        try:
            return await self._node.occupied([height], deadline.check()) == [None]
        except CallFailed as error:
            raise failure(error) from error

    async def walk(
        self, first: int, last: int, deadline: Deadline, *, completes: bool = True
    ) -> AsyncIterator[tuple[Sequence[Height], int]]:
        """Yield the heights that have blobs, in order and in parts. Each part comes with the height at which it ends.

        With `completes`, blobs come from the archive. Otherwise those that the node does not return count as damaged.
        """
        while first <= last:
            reached, count_max = await self.reader.read_on(first, last, deadline), self.reader.heights_at_once
            heights = await self._archive.occupied(Span(first, reached), count_max)
            if len(heights) == count_max:
                reached = heights[-1]
            yield await self._load(heights, deadline, completes=completes) if heights else (), reached
            first = reached + 1

    async def look_for(self, marks: Collection[bytes], first: int, deadline: Deadline) -> dict[bytes, int]:
        """Find the heights of blobs, by their share commitments, from a height to the head. Leaves out missing ones.

        Pruned heights are skipped: a blob sent so long ago was found then, or never arrived.
        """
        heights: dict[bytes, int] = {}
        tail, head = await self.held(deadline)
        first = max(first, tail)
        while first <= head and len(heights) < len(marks):
            reached = await self.reader.read_on(first, head, deadline)
            for location in await self._archive.locations(first, 0, reached + 1, _LOCATIONS_MAX):
                if location.mark in marks:
                    heights.setdefault(location.mark, location.height)
            first = reached + 1
        return heights

    async def get(self, location: Location, deadline: Deadline) -> bytes:
        """The blob at a position. Raises `BlobMissing`, `BlobPruned`, `LayerFailed`."""
        try:
            sealed = await self._node.get(location.height, location.mark, deadline.check())
        except CallFailed as error:
            raise failure(error, location) from error
        try:
            return self._publisher.inner(sealed)
        except BlobForeign as error:
            raise BlobMissing(
                f"the blob at height {location.height} for {location.commitment} is not from this cluster",
                layer=LAYER,
                commitment=location.commitment,
            ) from error

    async def _load(self, heights: Sequence[int], deadline: Deadline, *, completes: bool) -> list[Height]:
        """The content of heights that were read."""
        locations = await self._archive.locations(heights[0], 0, heights[-1] + 1, _LOCATIONS_MAX)
        blobs = await self._archived(locations) if completes else {}
        if lacking := [location for location in locations if location not in blobs]:
            returned = await self.reader.read_again(sorted({location.height for location in lacking}), deadline)
            blobs |= await self._archived([one for one in lacking if (one.height, one.mark) in returned])
        ours = {height: list(group) for height, group in groupby(locations, lambda location: location.height)}
        others = {one.height: one for one in await self._archive.others(Span(heights[0], heights[-1]))}
        loaded: list[Height] = []
        for height in heights:
            here, foreign = ours.get(height, []), others.get(height, Others(height, 0, ()))
            found = [Found(location, blobs[location]) for location in here if location in blobs]
            damaged = [location.commitment for location in here if location not in blobs]
            loaded.append(Height(height, found, damaged, foreign.blob_count, foreign.keys))
        return loaded

    async def _archived(self, locations: Sequence[Location]) -> dict[Location, bytes]:
        """The blobs that the archive has undamaged."""
        blobs: dict[Location, bytes] = {}
        for location in locations:
            with suppress(BlobMissing, BlobDamaged):
                blobs[location] = await self._archive.read(location.commitment)
        return blobs
