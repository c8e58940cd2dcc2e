"""Continues an interrupted rebuild into a shared journal.

Batches that the earlier rebuild wrote are not written again, but compared one by one with those from the layers. Where
they differ nothing is added, because a shared journal cannot be cleared from here.

If the earlier rebuild is still running, the expected position of each append makes one of the two fail, and the other
writes the same batches.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from weft.ledger.availability.log_assembly import JournalTarget, Target
from weft.ledger.core.snapshot import Snapshot
from weft.ledger.journal.interface import Journal
from weft.model.batch import SealedBatch
from weft.model.errors import JournalFailed
from weft.model.ids import Position

_READ_BATCHES: Final = 64
"""Batches compared at once; a rebuild has enough memory for the largest ones."""


class ResumedTarget(JournalTarget):
    """Rebuilds into a journal that already has the beginning, up to `tail`."""

    def __init__(
        self,
        journal: Journal,
        empty: Callable[[], Awaitable[Journal]],
        tail: Position,
        announce: Callable[[], Awaitable[None]],
        shown: str,
    ) -> None:
        """`announce` records where the log will end. It is called once, before anything is written."""
        super().__init__(journal, empty)
        self._tail = tail
        self._announce = announce
        self._is_announced = False
        self._shown = shown
        self._held: deque[SealedBatch] = deque()

    async def begin(self, snapshot: Snapshot) -> None:
        """Continue from a snapshot. A journal that already started with it is left unchanged."""
        if self._tail == 0:
            await self._announce_once()
            await super().begin(snapshot)
            return
        oldest = await self.journal.oldest()
        if (oldest or self._tail + 1) != snapshot.position + 1:
            raise self._other(snapshot.position + 1)
        await Target.begin(self, snapshot)

    async def take(self, sealed: SealedBatch) -> None:
        """Compare a batch with the existing one, or append it after the end. Raises `JournalFailed`."""
        position = sealed.batch.position
        if position > self._tail:
            await self._announce_once()
            await super().take(sealed)
            return
        if not self._held:
            count = min(_READ_BATCHES, self._tail - position + 1)
            if await self.journal.oldest() > position:
                raise self._other(position)
            self._held.extend(await self.journal.read(Position(position - 1), count))
        if not self._held or self._held.popleft().digest != sealed.digest:
            raise self._other(position)
        await Target.take(self, sealed)

    async def _announce_once(self) -> None:
        if not self._is_announced:
            await self._announce()
            self._is_announced = True

    def _other(self, position: int) -> JournalFailed:
        return JournalFailed(
            f"{self._shown} was partly rebuilt, and its batch at position {position} differs from the one in the "
            "layers; clear it, or choose another name in it, and run `weft ledger rebuild` again",
            path=self._shown,
            position=position,
        )
