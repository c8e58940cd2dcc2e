"""Submits blobs, one transaction at a time, with all blobs that arrived during the previous one.

Celestia has no idempotency key, so a submission whose answer was lost may still land. Therefore, before anything is
sent, its commitments and the chain's height are recorded on disk. If it was not seen to arrive, this process or the
next one searches from that height to the head before sending it again. If a blob is still sent twice, the copies are
identical, and readers identify blobs by their commitment.

The fee is the configured price of gas (WEFT_DA_GAS_PRICE), or the node chooses one. A blob that was refused is sent
again at the same configured price: only the operator raises it.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from weft.ledger.availability.archive import Archive, Location
from weft.ledger.availability.layer import Commitment
from weft.ledger.availability.layers.celestia.chain import Chain
from weft.ledger.availability.layers.celestia.deadline import Deadline
from weft.ledger.availability.layers.celestia.node import CelestiaNode
from weft.ledger.availability.layers.celestia.node_errors import LAYER, CallFailed, Meaning
from weft.model.constants import MIB
from weft.model.errors import BlobTooLarge, Closed, LayerFailed, LayerRefused, LayerUnknown, WeftError
from weft.runtime.waiting import shielded

CELESTIA_LANDING_BLOCKS: Final = 2
"""An accepted transaction is included within this many blocks, with rare exceptions."""
CELESTIA_GROUP_BYTES_MAX: Final = 4 * MIB
"""The size of all blobs in one transaction: half of what Celestia allows."""
CELESTIA_GROUP_BLOBS_MAX: Final = 64
"""Blobs in one transaction. Each costs gas."""
CELESTIA_WAITING_MAX: Final = 256
"""Writes that may wait concurrently: four transactions, which take four blocks."""


class Submission:
    """A blob to submit, and the number of callers waiting for it. `was_sent` says whether a node may have it."""

    def __init__(self, commitment: Commitment, data: bytes, mark: bytes, future: "asyncio.Future[int]") -> None:
        self.commitment = commitment
        self.data = data
        self.mark = mark
        self.future = future
        self.waiter_count = 0
        self.was_sent = False


class Submitter:
    """Sends blobs in the order in which they arrived."""

    def __init__(
        self,
        node: CelestiaNode,
        chain: Chain,
        archive: Archive,
        new_deadline: Callable[[], Deadline],
        poll_ms: int,
        gas_price: float | None = None,
    ) -> None:
        """`gas_price` is in utia per unit of gas; None lets the node choose."""
        self._node = node
        self._chain = chain
        self._archive = archive
        self._new_deadline = new_deadline
        self._poll_ms = poll_ms
        self._gas_price = gas_price
        self._waiting: deque[Submission] = deque()
        self._under_way: dict[bytes, Submission] = {}
        self._working: asyncio.Task[None] | None = None
        self._closed = False

    async def submit(self, commitment: Commitment, data: bytes, mark: bytes, deadline: Deadline) -> int:
        """Submit a blob and return its height. Raises `LayerFailed`, `LayerUnknown`, `LayerRefused`."""
        if self._closed:
            raise Closed("the celestia layer is closed")
        # Callers that put the same blob share one submission. If it fails while there is time left, a caller that
        # joined it tries once more. A finished submission stays here until the event loop's next turn; joining it would
        # repeat its result for ever.
        if (joined := self._under_way.get(mark)) is not None and not joined.future.done():
            try:
                return await self._wait(joined, deadline)
            except LayerUnknown:
                if joined.future.done() and deadline.left_ms > 0:
                    return await self.submit(commitment, data, mark, deadline)
                raise
        return await self._wait(self._begin(commitment, data, mark), deadline)

    async def _wait(self, one: Submission, deadline: Deadline) -> int:
        one.waiter_count += 1
        try:
            async with asyncio.timeout(deadline.check() / 1_000):
                return await shielded(one.future)
        except TimeoutError as error:
            if one.was_sent:
                raise unknown(one.commitment, "no block included it in time") from error
            raise LayerFailed("the blob was not submitted in time", layer=LAYER) from error
        finally:
            one.waiter_count -= 1

    def _begin(self, commitment: Commitment, data: bytes, mark: bytes) -> Submission:
        if len(self._waiting) >= CELESTIA_WAITING_MAX:
            raise LayerFailed(f"{CELESTIA_WAITING_MAX} blobs are already waiting for a block; try again", layer=LAYER)
        one = Submission(commitment, data, mark, asyncio.get_running_loop().create_future())
        one.future.add_done_callback(lambda future: self._end(mark, future))
        self._waiting.append(one)
        self._under_way[mark] = one
        if self._working is None:
            self._working = asyncio.create_task(self._work(), name="celestia submissions")
        return one

    def _end(self, mark: bytes, future: "asyncio.Future[int]") -> None:
        if (there := self._under_way.get(mark)) is not None and there.future is future:
            del self._under_way[mark]
        if not future.cancelled():
            # The caller may have been cancelled; then the result is dropped.
            future.exception()

    async def close(self) -> None:
        """Cancel running submissions."""
        self._closed = True
        if self._working is not None:
            self._working.cancel()
            await asyncio.gather(self._working, return_exceptions=True)
        for one in self._waiting:
            _fail(one, Closed("the celestia layer was closed"))

    async def _work(self) -> None:
        group: list[Submission] = []
        try:
            while group := self._take():
                try:
                    await self._submit(group, self._new_deadline())
                except WeftError as error:
                    for one in group:
                        _fail(one, error)
        finally:
            self._working = None
            for one in group:
                # Only reached when the work itself was interrupted.
                _fail(one, unknown(one.commitment, "submitting ended") if one.was_sent else Closed("submitting ended"))

    def _take(self) -> list[Submission]:
        """The next group: as many blobs as fit into a transaction, without those whose callers were cancelled."""
        group: list[Submission] = []
        size_bytes = 0
        while self._waiting and len(group) < CELESTIA_GROUP_BLOBS_MAX:
            one = self._waiting[0]
            if one.waiter_count == 0:
                one.future.cancel()
            elif not one.future.done():
                size_bytes += len(one.data)
                if group and size_bytes > CELESTIA_GROUP_BYTES_MAX:
                    break
                group.append(one)
            self._waiting.popleft()
        return group

    async def _submit(self, group: Sequence[Submission], deadline: Deadline) -> None:
        sent_before = await self._archive.sent([one.mark for one in group])
        group = await self._settle(group, sent_before, deadline)
        if not group:
            return
        height_before = await self._chain.head(deadline)
        await self._archive.note_sent([one.mark for one in group], height_before)
        for one in group:
            one.was_sent = True
        try:
            height = await self._node.submit([(one.data, one.mark) for one in group], self._gas_price, deadline.check())
        except CallFailed as error:
            if error.meaning is not Meaning.UNKNOWN:
                await self._archive.forget_sent([one.mark for one in group if one.mark not in sent_before])
                if error.is_too_large and len(group) > 1:
                    await self._submit_halves(group)
                    return
                raise _certain(error, group) from error
            await self._wait_for(group, error, height_before, deadline)
            return
        await self._archive.note(
            [Location(height, ordinal, one.commitment, one.mark) for ordinal, one in enumerate(group)]
        )
        for one in group:
            _succeed(one, height)

    async def _submit_halves(self, group: Sequence[Submission]) -> None:
        """Submit a group that is too large for the node in two halves."""
        half = len(group) // 2
        for part in (group[:half], group[half:]):
            try:
                await self._submit(part, self._new_deadline())
            except WeftError as error:
                for one in part:
                    _fail(one, error)

    async def _settle(
        self, group: Sequence[Submission], sent: Mapping[bytes, int], deadline: Deadline
    ) -> Sequence[Submission]:
        """Search for blobs that were sent earlier and not seen to arrive. Returns those that must still be sent.

        Waits for a block or two, because a blob that was just sent most likely lands in the next one.
        """
        if not sent:
            return group
        for one in group:
            one.was_sent = one.mark in sent
        first, settled_at = min(sent.values()) + 1, max(sent.values()) + CELESTIA_LANDING_BLOCKS
        heights: dict[bytes, int] = {}
        while True:
            head = await self._chain.head(deadline)
            heights |= await self._chain.look_for(sent.keys(), first, deadline)
            if len(heights) == len(sent) or head >= settled_at:
                break
            await deadline.pause(self._poll_ms)
        for one in group:
            # Another reader of the chain may have found it meanwhile.
            if one.mark in sent and one.mark not in heights:
                location = await self._archive.location_of(one.commitment)
                if location is not None and location.height > sent[one.mark]:
                    heights[one.mark] = location.height
        for one in group:
            if one.mark in heights:
                _succeed(one, heights[one.mark])
        return [one for one in group if one.mark not in heights]

    async def _wait_for(
        self, group: Sequence[Submission], error: CallFailed, height_before: int, deadline: Deadline
    ) -> None:
        """Search for blobs that may have landed, or may still land, until the time is over."""
        missing = {one.mark: one for one in group}
        while missing and deadline.left_ms > 0:
            try:
                heights = await self._chain.look_for(missing.keys(), height_before + 1, deadline)
            except LayerFailed:
                heights = {}
            for mark, height in heights.items():
                _succeed(missing.pop(mark), height)
            if not any(one.waiter_count for one in missing.values()):
                break
            await deadline.pause(self._poll_ms)
        for one in missing.values():
            _fail(one, unknown(one.commitment, str(error)))


def unknown(commitment: Commitment, why: str) -> LayerUnknown:
    """The error for a blob that may be on the chain, or may still land."""
    return LayerUnknown(
        f"{why}, and blob {commitment} may still be included; a repeated put searches for it first",
        layer=LAYER,
        commitment=commitment,
    )


def _certain(error: CallFailed, group: Sequence[Submission]) -> LayerFailed:
    """The error for blobs that the node certainly did not accept."""
    if error.is_too_large:
        return BlobTooLarge(str(error), layer=LAYER, size_bytes=len(group[0].data))
    kind = LayerRefused if error.meaning is Meaning.REFUSED else LayerFailed
    return kind(str(error), layer=LAYER)


def _succeed(one: Submission, height: int) -> None:
    if not one.future.done():
        one.future.set_result(height)


def _fail(one: Submission, error: WeftError) -> None:
    if not one.future.done():
        one.future.set_exception(type(error)(error.message, **error.facts))
