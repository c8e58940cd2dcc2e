"""Reads the chain height by height, separates this cluster's blobs from others, and archives them.

Nodes prune old blocks and refuse to return them. The archive keeps every blob of this cluster that was read, and
records which heights were read without a gap. So a later reader learns that something may be missing, instead of
skipping it.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from typing import Final, NamedTuple

from weft.ledger.availability.archive import Archive, Location
from weft.ledger.availability.layer import Commitment, commit_to
from weft.ledger.availability.layers.celestia.deadline import Deadline
from weft.ledger.availability.layers.celestia.node import CelestiaNode, ChainBlob
from weft.ledger.availability.layers.celestia.node_errors import CallFailed, Meaning
from weft.ledger.journal.envelope import Publisher
from weft.model.errors import BlobDamaged, BlobForeign, BlobMissing, BlobPruned, LayerFailed, LayerRefused

CELESTIA_HEIGHTS_AT_ONCE: Final = 16
"""Heights read in one request. A week has several thousand blocks."""

LAYER: Final = "celestia"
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

    def __init__(self, node: CelestiaNode, archive: Archive, publisher: Publisher, poll_ms: int) -> None:
        self._node = node
        self._poll_ms = poll_ms
        self._archive = archive
        self._publisher = publisher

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

    async def walk(self, first: int, last: int, deadline: Deadline, *, completes: bool = True) -> AsyncIterator[Height]:
        """Yield these heights in order. Their blobs are archived, with their positions, before they are returned.

        Blobs that the node no longer returns come from the archive if `completes`; otherwise they count as damaged.
        """
        while first <= last:
            count = min(CELESTIA_HEIGHTS_AT_ONCE, last - first + 1)
            heights = range(first, first + count)
            listed = await self._read(heights, deadline)
            known = await self._archive.locations(first, 0, first + count, _LOCATIONS_MAX)
            read = [
                await self._complete(
                    self._sort(height, blobs), [one for one in known if one.height == height], completes=completes
                )
                for height, blobs in zip(heights, listed, strict=True)
            ]
            ours = [found for height in read for found in height.found]
            await self._archive.keep([(found.location.commitment, found.blob) for found in ours])
            if ours:
                await self._archive.note([found.location for found in ours])
            await self._archive.cover(first, first + count - 1)
            for height in read:
                yield height
            first += count

    async def look_for(self, marks: Collection[bytes], first: int, deadline: Deadline) -> dict[bytes, int]:
        """Find the heights of blobs, by their share commitments, from a height to the head. Leaves out missing ones.

        Pruned heights are skipped: a blob sent so long ago was found then, or never arrived.
        """
        heights: dict[bytes, int] = {}
        first, last = max(first, await self.tail(deadline)), await self.head(deadline)
        async for height in self.walk(first, last, deadline):
            for found in height.found:
                if found.location.mark in marks:
                    heights.setdefault(found.location.mark, height.height)
            if len(heights) == len(marks):
                break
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

    async def _read(self, heights: Sequence[int], deadline: Deadline) -> list[list[ChainBlob]]:
        """The node's blobs at these heights. Waits for a height that the node has not reached yet."""
        while True:
            try:
                return await self._node.blobs(heights, deadline.check())
            except CallFailed as error:
                if error.meaning is Meaning.FUTURE and deadline.left_ms > self._poll_ms:
                    await deadline.pause(self._poll_ms)
                    continue
                if len(heights) > 1 and error.meaning is Meaning.UNKNOWN and deadline.left_ms > 0:
                    # Together they may exceed the size limit of an answer.
                    half = len(heights) // 2
                    return [*await self._read(heights[:half], deadline), *await self._read(heights[half:], deadline)]
                if error.meaning is Meaning.PRUNED:
                    # The height was pruned during the read. The next read starts later, and reports what is missing.
                    raise LayerFailed(f"{error}, while it was being read; try again", layer=LAYER) from error
                raise failure(error) from error

    async def _complete(self, height: Height, known: Sequence[Location], *, completes: bool) -> Height:
        """Add blobs that were seen here earlier and that the node no longer returns, from the archive."""
        marks = {found.location.mark for found in height.found}
        found, damaged = list(height.found), list(height.damaged)
        for location in known:
            if location.mark in marks:
                continue
            if not completes:
                damaged.append(location.commitment)
                continue
            try:
                found.append(Found(location, await self._archive.read(location.commitment)))
            except BlobMissing, BlobDamaged:
                damaged.append(location.commitment)
        found.sort(key=lambda one: one.location.ordinal)
        return height._replace(found=found, damaged=damaged)

    def _sort(self, height: int, blobs: Sequence[ChainBlob]) -> Height:
        """Select this cluster's blobs. One that names its publisher without a valid signature is ignored."""
        found: list[Found] = []
        keys: list[str] = []
        for one in blobs:
            if one.mark is None:
                continue
            try:
                blob = self._publisher.inner(one.data)
            except BlobForeign as error:
                keys += [str(key)] if (key := error.facts.get("publisher")) else []
                continue
            found.append(Found(Location(height, one.ordinal, commit_to(blob), one.mark), blob))
        return Height(height, found, (), len(blobs) - len(found), keys)


def failure(error: CallFailed, location: Location | None = None) -> LayerFailed:
    """The layer's error for a failed read."""
    commitment: Commitment | None = location.commitment if location is not None else None
    match error.meaning:
        case Meaning.REFUSED:
            return LayerRefused(str(error), layer=LAYER)
        case Meaning.PRUNED:
            height = location.height if location is not None else None
            return BlobPruned(f"{error}; the archive may have it", layer=LAYER, height=height, commitment=commitment)
        case Meaning.NOT_FOUND:
            return BlobMissing(str(error), layer=LAYER, commitment=commitment)
        case _:
            return LayerFailed(str(error), layer=LAYER)
