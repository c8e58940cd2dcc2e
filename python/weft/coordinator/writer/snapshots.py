"""Takes snapshots of the state, starts from the newest good one, and trims the journal below the oldest one.

A snapshot is taken every `every_events` events, and when the newest one in the layers becomes old, because layers may
delete the batches after it. A thread takes it from a copy of the tables, so that no request waits for it. A failed one
is logged, and the next is tried after as many events again. The journal is trimmed only below every kept snapshot, and
always keeps a number of batches besides. So readers that follow the log have time, and behind a damaged snapshot there
are an earlier one and the log from there on.

What if the journal was trimmed and no snapshot is good? Then the coordinator refuses to start, and says which positions
are missing and how to rebuild them.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from weft.coordinator.writer.writer import Writer
from weft.ledger.core.snapshot import Answered, Snapshot, capture, describe, restore
from weft.ledger.core.state import Draft, State
from weft.ledger.journal import Journal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.errors import Failed, JournalDamaged, JournalFailed, NoSnapshots, SnapshotDamaged, SnapshotFailed
from weft.model.events import Event
from weft.model.ids import Position
from weft.runtime.telemetry import Log, Metrics
from weft.runtime.waiting import shielded

SNAPSHOT_EVENTS: Final = 100_000
"""A snapshot is made after this many events. Replaying them takes a quarter of a second."""
JOURNAL_KEPT_BATCHES: Final = 1_000_000
"""Batches that a journal keeps before its older snapshot, for readers that follow the log: several days, about 1 GB."""
SNAPSHOT_CHECK_MS: Final = 3_600_000
"""How often a coordinator checks whether the layers need a new snapshot."""


class SnapshotStore(Protocol):
    """Stores snapshots in the availability layers."""

    async def put(self, position: Position, envelopes: Sequence[bytes]) -> None:
        """Store the parts of a snapshot. Raises `LayerFailed`."""

    async def is_due(self) -> bool:
        """Whether the layers need a newer snapshot, so that the log can always be restored from them."""


class Snapshots:
    """The snapshots of one coordinator. Without a folder there are none, and the whole log is replayed."""

    def __init__(
        self,
        writer: Writer,
        journal: Journal,
        folder: SnapshotFolder | None,
        log: Log,
        metrics: Metrics,
        *,
        trims: bool,
        every_events: int,
        kept_batches: int,
        shipped: Callable[[], Position] | None,
        store: SnapshotStore | None,
    ) -> None:
        """`trims` says whether to trim the journal. A shared one is not trimmed, since others may have older snapshots.

        Batches after the position `shipped` stay in the journal, which is the queue for shipping them to a layer.
        `store` is where snapshots are kept outside this disk, for a rebuild after a layer has pruned older batches.
        """
        self._store = store
        self.published = Position(0)
        """The position of the last snapshot that this process stored in the layers."""
        self._shipped = shipped
        self._writer = writer
        self._journal = journal
        self._folder = folder
        self._log = log
        self._trims = trims
        self._every_events = every_events
        self._kept_batches = kept_batches
        self._taken_sequence = 0
        self._taking: asyncio.Task[None] | None = None
        self._taken = metrics.counter("weft_snapshots_total", "Snapshots taken.")
        metrics.gauge("weft_snapshot_position", "The position of the newest snapshot.", lambda: float(self.newest))

    async def begin(self) -> None:
        """Load the newest undamaged snapshot that the log continues from. Raises `JournalDamaged`."""
        if self._folder is None:
            return
        self._folder.open()
        oldest, tail = await self._journal.oldest(), await self._journal.tail()
        if (newest := next(iter(self._folder.positions()), 0)) > tail:
            raise JournalDamaged(
                f"the journal ends at position {tail}, and {self._folder.directory} has a snapshot of {newest}: the "
                "journal is an older copy, or was lost. Restore it, or run: weft ledger rebuild --from LAYER",
                position=tail + 1,
            )
        reason = ""
        for position in self._folder.positions():
            if position < oldest - 1:
                break
            try:
                state, answered = await asyncio.to_thread(self._load, position)
            except SnapshotDamaged as error:
                self._log.error("a damaged snapshot was ignored", position=position, reason=error.message)
                reason = f" ({error.message})"
                continue
            if not await self._continues(state, tail):
                self._log.error("a snapshot from another log was ignored", position=position)
                continue
            self._writer.adopt(state, answered)
            self._taken_sequence = state.marks.sequence
            self._log.info("snapshot loaded", position=position, tail=tail)
            return
        if oldest > 1:
            raise JournalDamaged(
                f"the journal starts at position {oldest} and no valid snapshot leads up to it{reason}. If a newer "
                "version of Weft ran here, install it again; otherwise run: weft ledger rebuild --from LAYER",
                position=oldest - 1,
            )

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Take a snapshot if there were enough events since the last one."""
        if self._folder is None or self._taking is not None:
            return
        if draft.marks.sequence - self._taken_sequence >= self._every_events:
            self._taking = asyncio.ensure_future(self._take(self._folder))

    async def take(self) -> Position:
        """Take a snapshot now. Raises `NoSnapshots`, `SnapshotFailed`."""
        if self._folder is None:
            raise NoSnapshots("this coordinator keeps no snapshots: its journal is in memory")
        if self._taking is not None:
            await shielded(self._taking)
        position = await self._write(self._folder)
        await self._publish(self._folder)
        return position

    async def take_for_layers(self) -> Position:
        """Take a snapshot, and store it in a layer. Raises `NoSnapshots`, `SnapshotFailed`."""
        self.published = Position(0)
        if (position := await self.take()) > self.published:
            raise SnapshotFailed("no layer accepted the snapshot")
        return position

    def publish(self) -> None:
        """Start a task that stores the newest snapshot in a layer, which is needed after a new layer was configured."""
        if self._folder is not None and self.newest > 0 and self._taking is None:
            self._taking = asyncio.ensure_future(self._publish_only(self._folder))

    async def keep_in_layers(self) -> None:
        """Take a snapshot whenever the layers need a newer one, until cancelled."""
        while True:
            await self.end()
            try:
                store = self._store if self._folder is not None and self._writer.is_leader else None
                if store is not None and await store.is_due():
                    await self.take()
            except Failed as error:
                self._log.warning("a snapshot for the layers could not be taken", code=error.code, reason=error.message)
            await asyncio.sleep(SNAPSHOT_CHECK_MS / 1_000)

    @property
    def newest(self) -> Position:
        """The position of the newest snapshot, 0 when there is none."""
        return next(iter(self._folder.positions()), Position(0)) if self._folder is not None else Position(0)

    async def oldest_good(self) -> Snapshot | None:
        """The oldest undamaged snapshot, or None if the journal was never trimmed and none is needed."""
        if self._folder is None or await self._journal.oldest() <= 1:
            return None
        for position in reversed(self._folder.positions()):
            try:
                return await asyncio.to_thread(self._folder.read, position)
            except SnapshotDamaged as error:
                self._log.error("a damaged snapshot was ignored", position=position, reason=error.message)
        return None

    async def end(self) -> None:
        """Wait until the running snapshot is finished."""
        if self._taking is not None:
            await asyncio.wait({self._taking})

    async def _take(self, folder: SnapshotFolder) -> None:
        try:
            await self._write(folder)
            await self._trim(folder)
            await self._publish(folder)
        except (SnapshotFailed, JournalFailed) as error:
            self._log.error("a snapshot could not be taken", code=error.code, reason=error.message)
        finally:
            self._taking = None

    async def _publish_only(self, folder: SnapshotFolder) -> None:
        try:
            await self._publish(folder)
        except SnapshotDamaged as error:
            self._log.error("a snapshot could not be published", code=error.code, reason=error.message)
        finally:
            self._taking = None

    async def _write(self, folder: SnapshotFolder) -> Position:
        held, answered = capture(self._writer.state), self._writer.answered()
        self._taken_sequence = held.marks.sequence
        await asyncio.to_thread(lambda: folder.write(describe(held, answered)))
        self._taken.add()
        self._log.info("snapshot taken", position=held.marks.position)
        return held.marks.position

    async def _publish(self, folder: SnapshotFolder) -> None:
        """Store the newest snapshot in a layer, if there is one and this coordinator is the writer.

        If no layer takes it, nothing is lost: the layers have the log, and the next snapshot is stored too.
        """
        if self._store is None or not self._writer.is_leader:
            return
        position = self.newest
        try:
            await self._store.put(position, await asyncio.to_thread(folder.publishable, position))
            self.published = position
        except Failed as error:
            self._log.warning("no layer accepted the snapshot", position=position, reason=error.message)

    async def _trim(self, folder: SnapshotFolder) -> None:
        """Trim the journal, except what the oldest snapshot, readers and shipping may still need."""
        if not self._trims:
            return
        before = min([*folder.positions(), self._writer.state.marks.position - self._kept_batches])
        if self._shipped is not None:
            before = min(before, self._shipped() + 1)
        if before > await self._journal.oldest() > 0:
            await self._journal.trim(Position(before))
            self._log.info("journal trimmed", oldest=before)

    async def _continues(self, state: State, tail: Position) -> bool:
        """Whether the log continues from a state: the next batch refers to it, or the last batch is the state's own."""
        marks = state.marks
        if marks.position < tail:
            (following,) = await self._journal.read(marks.position, 1)
            return following.batch.parent == marks.log_digest
        if await self._journal.oldest() in (0, marks.position + 1):
            return True
        (last,) = await self._journal.read(Position(marks.position - 1), 1)
        return last.digest == marks.log_digest

    def _load(self, position: Position) -> tuple[State, tuple[Answered, ...]]:
        assert self._folder is not None
        snapshot = self._folder.read(position)
        return restore(snapshot), snapshot.answered
