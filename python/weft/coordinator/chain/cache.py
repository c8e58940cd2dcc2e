"""A member's journal and snapshots, which only save replaying the chain, and the checkpoint that vouches for them.

A commit appends its batch, and then overwrites the checkpoint without a sync. At the start, the journal counts up to
the checkpoint, and CometBFT commits the later blocks again. If the two disagree in any way, the cache is erased, and
CometBFT commits all blocks again. The checkpoint is signed with the machine's key, so editing the journal has no
other effect. It is among CometBFT's data, so that it is never ahead of CometBFT's blocks.
"""

import asyncio
import os
import shutil
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec

from weft.coordinator.chain.blocks import ChainMarks, first_marks
from weft.coordinator.writer.journal_backend import REPLAY_BATCHES_MAX
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import Answered, Snapshot, parse_snapshot, restore
from weft.ledger.core.state import State
from weft.ledger.journal import Journal
from weft.ledger.journal.repeated_requests import REPEAT_WINDOW_COUNT, find_answers
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.chain import Chain
from weft.model.digest_encoding import Digest, canonical_bytes
from weft.model.errors import BadSignature, JournalDamaged, JournalFailed, JournalLocked, SnapshotFailed
from weft.model.ids import Position
from weft.model.remedy import with_remedy
from weft.model.signing_keys import Domain, SigningKey, verify
from weft.runtime.telemetry import Log

_FRAME: Final = struct.Struct("<64sI")
"""The signature and the length of a checkpoint."""


class CacheJournal(Journal, Protocol):
    """A journal whose end can be discarded."""

    async def truncate(self, after: Position, digest: Digest) -> None:
        """Delete the batches after the one with this position and digest."""


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The chain's marks and the end of the log after `height` blocks."""

    chain: str
    height: int
    marks: ChainMarks
    position: Position
    log_digest: Digest


class Cached(NamedTuple):
    """What a member starts from."""

    journal: CacheJournal
    checkpoint: Checkpoint
    state: State
    answered: list[Answered]


class ChainCache:
    """The cache in `folder`. `key` signs the checkpoint, and `publisher` the snapshots."""

    def __init__(self, chain: Chain, folder: Path, checkpoint: Path, key: SigningKey, publisher: SigningKey) -> None:
        self.snapshots = SnapshotFolder(folder / "snapshots", publisher)
        self._chain, self._folder, self._path, self._key = chain, folder, checkpoint, key

    async def open(self, open_journal: Callable[[Path], CacheJournal], log: Log) -> Cached:
        """Load the cache, or begin it anew. Raises `JournalFailed` and `SnapshotFailed`."""
        try:
            if (checkpoint := self.read_checkpoint()) is not None:
                return await self.load(open_journal, checkpoint)
        except JournalLocked:
            raise
        except (JournalFailed, SnapshotFailed) as error:
            log.warning("the local copy of the log is unusable, and is rebuilt from the chain", reason=error.message)
        try:
            self._path.unlink(missing_ok=True)
            if self._folder.exists():
                shutil.rmtree(self._folder)
            self._folder.mkdir(mode=0o700, parents=True)
        except OSError as error:
            raise _failed(self._folder, error) from error
        return await self._begin(open_journal(self._folder))

    async def load(self, open_journal: Callable[[Path], CacheJournal], checkpoint: Checkpoint) -> Cached:
        """The state at the checkpoint. Raises `JournalFailed` and `SnapshotFailed` if the cache does not have it."""
        journal = open_journal(self._folder)
        try:
            snapshot = await asyncio.to_thread(self._newest_snapshot, checkpoint.position)
            state, answered = restore(snapshot), list(snapshot.answered)
            while (left := checkpoint.position - state.marks.position) > 0 and (
                run := await journal.read(state.marks.position, min(left, REPLAY_BATCHES_MAX))
            ):
                for sealed in run:
                    state.merge(follow(state, sealed))
                    answered += find_answers(sealed.batch)
                del answered[:-REPEAT_WINDOW_COUNT]
            if state.marks.log_digest != checkpoint.log_digest or await journal.tail() < checkpoint.position:
                raise JournalDamaged(f"it differs from the chain at or before position {checkpoint.position}")
            await journal.truncate(checkpoint.position, checkpoint.log_digest)
        except Exception as error:
            await journal.close()
            if isinstance(error, JournalFailed | SnapshotFailed):
                raise
            # Edited batches need not be ones that `apply` can take.
            raise JournalDamaged(f"it cannot be replayed: {error!r}") from error
        return Cached(journal, checkpoint, state, answered)

    def read_checkpoint(self) -> Checkpoint | None:
        """None if there is no valid one."""
        try:
            content = self._path.read_bytes()
            signature, length = _FRAME.unpack_from(content)
            body = content[_FRAME.size :][:length]
            verify(self._key.public, Domain.CHAIN, body, signature)
            checkpoint = msgspec.msgpack.decode(body, type=Checkpoint)
        except OSError, struct.error, BadSignature, msgspec.DecodeError:
            return None
        return checkpoint if checkpoint.chain == self._chain.chain_id else None

    def write_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Raises `JournalFailed`."""
        body = canonical_bytes(checkpoint)
        try:
            with open(os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:  # noqa: PTH123
                file.write(_FRAME.pack(self._key.sign(body), len(body)) + body)
        except OSError as error:
            raise _failed(self._path, error) from error

    async def _begin(self, journal: CacheJournal) -> Cached:
        snapshot = parse_snapshot(self._chain.snapshot, self._chain.position)
        await journal.begin(snapshot.position, snapshot.log_digest)
        self.snapshots.open()
        await asyncio.to_thread(self.snapshots.write, snapshot)
        checkpoint = Checkpoint(
            chain=self._chain.chain_id,
            height=0,
            marks=first_marks(self._chain),
            position=snapshot.position,
            log_digest=snapshot.log_digest,
        )
        return Cached(journal, checkpoint, restore(snapshot), list(snapshot.answered))

    def _newest_snapshot(self, until: Position) -> Snapshot:
        self.snapshots.open()
        if (newest := next(iter(self.snapshots.positions()), None)) is None or newest > until:
            raise JournalDamaged("its snapshots are missing, or ahead of its checkpoint")
        return self.snapshots.read(newest)


def _failed(path: Path, error: OSError) -> JournalFailed:
    return JournalFailed(with_remedy(f"cannot write {path}: {error.strerror}", error.errno), path=str(path))
