"""Copies blocks from the node into the archive: this cluster's blobs, and the number of others.

A height counts as read only if the node had its block. Each answer is recorded as it arrives, so a reader that fails,
times out or restarts resumes. A node works through the calls of one request one by one, so several
requests are sent at once.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from weft.ledger.availability.archive import Archive, Location
from weft.ledger.availability.layer import Commitment, commit_to
from weft.ledger.availability.layers.celestia.deadline import Deadline
from weft.ledger.availability.layers.celestia.node import CelestiaNode, ChainBlob
from weft.ledger.availability.layers.celestia.node_errors import LAYER, CallFailed, Meaning, failure
from weft.ledger.availability.read_heights import Others, Span
from weft.ledger.journal.envelope import Publisher
from weft.model.errors import BlobForeign, LayerFailed
from weft.runtime.interfaces import Clock

CELESTIA_HEIGHTS_AT_ONCE: Final = 16
"""Heights read in one request. A week has over 200,000."""
CELESTIA_REQUESTS_AT_ONCE: Final = 8
CELESTIA_PROGRESS_MS: Final = 30_000
"""How often a long read is logged."""

_log: Final = logging.getLogger(__name__)
_log.setLevel(logging.INFO)


class BlockReader:
    """Reads one namespace through one node. Every method raises `LayerFailed`."""

    def __init__(self, node: CelestiaNode, archive: Archive, publisher: Publisher, clock: Clock, poll_ms: int) -> None:
        self._node, self._archive, self._publisher = node, archive, publisher
        self._clock, self._poll_ms = clock, poll_ms
        self.heights_at_once = CELESTIA_HEIGHTS_AT_ONCE
        """Lowered while the node is too slow to answer for as many in time."""
        self._told_ms: int | None = None

    async def read_on(self, first: int, last: int, deadline: Deadline, *, with_old: bool = False) -> int:
        """Return a height up to which the archive has everything from `first`, after one round of requests at most.

        `with_old` also trusts what earlier versions have read.
        """
        span = await self._archive.span_from(first, with_old=with_old)
        if span is not None and span.first <= first:
            return min(span.last, last)
        groups = await self._unread(first, last, with_old=with_old)
        left_ms = deadline.left_ms
        results = await asyncio.gather(*(self._copy(group, deadline) for group in groups), return_exceptions=True)
        if deadline.left_ms == 0:
            self.heights_at_once = max(1, self.heights_at_once // 2)
        elif deadline.left_ms > left_ms * 3 / 4:
            self.heights_at_once = min(CELESTIA_HEIGHTS_AT_ONCE, self.heights_at_once * 2)
        reached = first - 1
        for group, error in zip(groups, results, strict=True):
            if error is None:
                reached = group[-1]
            elif reached < first or not isinstance(error, LayerFailed):
                raise error
            else:
                # The next round begins here, and reports the error if it lasts.
                break
        self._tell(reached, last)
        return reached

    async def read_again(self, heights: Sequence[int], deadline: Deadline) -> set[tuple[int, bytes]]:
        """The heights and marks of this cluster's blobs that the node returns now. Repairs their files."""
        returned: set[tuple[int, bytes]] = set()
        for height, blobs in zip(heights, await self._ask(heights, deadline), strict=True):
            ours, _ = self._sort(height, blobs or ())
            await self._archive.keep(_files(ours))
            returned |= {(height, location.mark) for location in ours}
        return returned

    async def _unread(self, first: int, last: int, *, with_old: bool) -> list[range]:
        """The heights for one round of requests."""
        groups: list[range] = []
        while first <= last and len(groups) < CELESTIA_REQUESTS_AT_ONCE:
            span = await self._archive.span_from(first, with_old=with_old)
            if groups and span is not None and span.first <= first:
                first = span.last + 1
                continue
            # Another reader may just have read the first height.
            below = last + 1 if span is None else max(span.first, first + 1)
            groups.append(range(first, min(first + self.heights_at_once, below, last + 1)))
            first = groups[-1].stop
        return groups

    async def _copy(self, heights: range, deadline: Deadline) -> None:
        """Archive these heights, up to the first whose block the node lacks."""
        ours: dict[Location, bytes] = {}
        others: list[Others] = []
        listed, end = await self._ask(heights, deadline), heights.start
        reader = self._publisher.public
        for blobs in listed:
            if blobs is None:
                break
            found, foreign = self._sort(end, blobs)
            ours |= found
            others += [foreign] if foreign.blob_count else []
            end += 1
        if ours:
            await self._archive.keep(_files(ours))
        if end > heights.start:
            await self._archive.cover(Span(heights.start, end - 1), list(ours), others, reader)
        if end < heights.stop:
            raise LayerFailed(
                f"the Celestia node lacks the block at height {end}, which may hold a part of the log; let it fetch "
                "the block, or set DA_RPC_URL to a node that has it",
                layer=LAYER,
                height=end,
            )

    async def _ask(self, heights: Sequence[int], deadline: Deadline) -> list[list[ChainBlob] | None]:
        """The node's blobs at these heights. Waits for a height that the node has not reached yet."""
        while True:
            try:
                occupied = await self._node.occupied(heights, deadline.check())
                wanted = [height for height, is_occupied in zip(heights, occupied, strict=True) if is_occupied]
                lists = iter(await self._node.blobs(wanted, deadline.check()) if wanted else ())
                # No blobs where there are shares means that the node has lost the block in between.
                return [None if one is None else (next(lists) or None) if one else [] for one in occupied]
            except CallFailed as error:
                if error.meaning is Meaning.FUTURE and deadline.left_ms > self._poll_ms:
                    await deadline.pause(self._poll_ms)
                    continue
                if len(heights) > 1 and error.meaning is Meaning.UNKNOWN and deadline.left_ms > 0:
                    # Together they may exceed the size limit of an answer.
                    half = len(heights) // 2
                    return [*await self._ask(heights[:half], deadline), *await self._ask(heights[half:], deadline)]
                if error.meaning is Meaning.PRUNED:
                    # The height was pruned during the read. The next read starts later, and reports what is missing.
                    raise LayerFailed(f"{error}, while it was being read; try again", layer=LAYER) from error
                raise failure(error) from error

    def _sort(self, height: int, blobs: Sequence[ChainBlob]) -> tuple[dict[Location, bytes], Others]:
        """Select this cluster's blobs. One that names its publisher without a valid signature is ignored."""
        ours: dict[Location, bytes] = {}
        keys: dict[str, None] = {}
        for one in blobs:
            if one.mark is None:
                continue
            try:
                blob = self._publisher.inner(one.data)
            except BlobForeign as error:
                if key := error.facts.get("publisher"):
                    keys[str(key)] = None
                continue
            ours[Location(height, one.ordinal, commit_to(blob), one.mark)] = blob
        return ours, Others(height, len(blobs) - len(ours), list(keys))

    def _tell(self, reached: int, last: int) -> None:
        """Log a read that takes long, for any caller."""
        now_ms = self._clock.monotonic_ms()
        if reached == last:
            self._told_ms = None
        elif self._told_ms is None:
            self._told_ms = now_ms
        elif now_ms - self._told_ms >= CELESTIA_PROGRESS_MS:
            self._told_ms = now_ms
            _log.info("reading Celestia's blocks: at height %d, %d to go", reached, last - reached)


def _files(ours: dict[Location, bytes]) -> list[tuple[Commitment, bytes]]:
    return [(location.commitment, blob) for location, blob in ours.items()]
