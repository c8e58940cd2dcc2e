"""A simulated disk that outlives its processes, and a coordinator's journal on it.

A batch is written first and synced a little later, and the append returns only then. After a crash in between, the disk
has everything that was synced, and, depending on the seed, none or some of the rest. A torn end is not a batch and is
cut off when the journal is opened again, as SQLite does with an uncommitted transaction. So a batch whose append did
not return may be there or not, and one whose append returned is always there.
"""

import asyncio
import random
from collections.abc import Sequence

from weft.ledger.journal.batch_verification import StoredBatch, verify_run
from weft.ledger.journal.interface import BATCH_BYTES_MAX
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.errors import Closed, JournalFailed, PositionTaken
from weft.model.ids import Position
from weft.testing.faults import Fault


class Disk:
    """The stored batches. `sync_s` is a sync's duration; `refuses` makes an append fail, before or after storing."""

    def __init__(self, rng: random.Random, *, sync_s: float = 0.001) -> None:
        self.rows: list[StoredBatch] = []
        self.synced_count = 0
        self.sync_s = sync_s
        self.refuses = Fault(rng)
        self.lies = False
        self._random = rng

    def crash(self) -> int:
        """Simulate a power cut: loses some of the unsynced batches. Returns their number."""
        unsynced = len(self.rows) - self.synced_count
        kept = self._random.randint(0, unsynced)
        lost = unsynced - kept
        if lost:
            del self.rows[-lost:]
        self.synced_count = len(self.rows)
        return lost

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch and sync it. One that fails may have stored it anyway."""
        batch = sealed.batch
        if expected_position != len(self.rows):
            raise PositionTaken(f"the tail is at {len(self.rows)}", position=len(self.rows))
        refused = self.refuses.strikes()
        if not refused or self._random.random() < 0.5:
            self.rows.append(
                StoredBatch(position=batch.position, parent=batch.parent, digest=sealed.digest, body=sealed.body)
            )
        if self.lies:
            return
        await asyncio.sleep(self.sync_s)
        self.synced_count = len(self.rows)
        if refused:
            raise JournalFailed("the disk reports an error", reason="EIO")


class SimulatedJournal:
    """What the simulated journals have in common."""

    batch_bytes_max = BATCH_BYTES_MAX

    def __init__(self) -> None:
        self._closed = False

    async def trim(self, before: Position) -> None:
        """Not supported: a simulation is too short to need it."""
        raise JournalFailed(f"a simulated journal keeps everything, {before} and before too")

    async def begin(self, after: Position, _: Digest) -> None:
        """Not supported: a simulated log starts at position 1."""
        raise JournalFailed(f"a simulated journal begins at 1, not after {after}")

    async def close(self) -> None:
        """Close the journal; the batches stay."""
        self._closed = True

    def sever(self) -> None:
        """Cut off a killed process, so that it changes nothing more."""
        self._closed = True

    def _check_open(self) -> None:
        if self._closed:
            raise Closed("the journal is closed")


class DiskJournal(SimulatedJournal):
    """The journal on a `Disk`, for one run of a coordinator."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self._disk = disk

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch after `expected_position`; it is synced when this returns."""
        self._check_open()
        await self._disk.append(sealed, expected_position)

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        """The batches after a position."""
        self._check_open()
        rows = self._disk.rows
        parent = Digest(rows[after - 1].digest) if after > 0 else NO_DIGEST
        return verify_run(rows[after : after + count_max], after, parent, "the simulated disk")

    async def oldest(self) -> Position:
        """The position of the oldest batch."""
        return Position(1 if self._disk.rows else 0)

    async def tail(self) -> Position:
        """The position of the last batch."""
        return Position(len(self._disk.rows))
