"""Whether the writer can write now, for `/health` and the overview.

A busy writer knows from its appends. An idle one probes the journal when somebody asks, and not periodically, so that
an idle cluster leaves its disk alone.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.service import LogAvailability
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.model.batch import SealedBatch
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import BatchTooLarge, Closed, JournalFailed, NoLayer, PositionTaken
from weft.model.ids import Position
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log

_FAILURE_MS: Final = 15_000
"""How long a failed append counts unless a later one succeeds. A probe is smaller, so its success proves less."""
_FRESH_MS: Final = 1_000
"""How long a result is reused. `/health` needs no token, so this also bounds the work that strangers can cause."""
_PROBE_S_MAX: Final = 3.0


class _Check:
    """Work that concurrent callers share, and that continues when they stop waiting."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._task: asyncio.Task[None] | None = None
        self._ended_ms: int | None = None

    def note_result(self, *_: object) -> None:
        """Postpone the next run."""
        self._ended_ms = self._clock.monotonic_ms()

    def start(self, work: Callable[[], Coroutine[None, None, None]]) -> "set[asyncio.Task[None]]":
        """Start the work unless it runs or its result is fresh. Returns the task to wait for, if there is one."""
        if self._task is None or self._task.done():
            if self._ended_ms is not None and self._clock.monotonic_ms() - self._ended_ms < _FRESH_MS:
                return set()
            self._task = asyncio.create_task(work(), name="write check")
            self._task.add_done_callback(self.note_result)
        return {self._task}

    def cancel(self) -> None:
        """End a running check."""
        if self._task is not None:
            self._task.cancel()


class WatchedJournal:
    """The writer's journal, which notes the outcome of appends. A full disk may still accept the writer's pulse."""

    def __init__(self, journal: AuthenticatedJournal, clock: Clock, log: Log) -> None:
        self._journal, self._clock, self._log = journal, clock, log
        self._began_ms: int | None = None
        self._failed_ms: int | None = None
        self._is_refused = False
        """Whether the last probe has failed, and no append has succeeded since."""
        self._probing, self._reading_chain = _Check(clock), _Check(clock)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._journal, name)

    @property
    def is_failing(self) -> bool:
        """Whether an append hangs, the last one has failed lately, or the last probe has failed."""
        now_ms = self._clock.monotonic_ms()
        is_hung = self._began_ms is not None and now_ms - self._began_ms >= REQUEST_MS_MAX
        return is_hung or self._is_refused or (self._failed_ms is not None and now_ms - self._failed_ms < _FAILURE_MS)

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """As `Journal.append`."""
        self._began_ms = self._clock.monotonic_ms()
        try:
            await self._journal.append(sealed, expected_position)
        except JournalFailed as error:
            if not isinstance(error, PositionTaken | BatchTooLarge):
                self._failed_ms = self._clock.monotonic_ms()
            raise
        else:
            self._failed_ms, self._is_refused = None, False
            self._probing.note_result()
        finally:
            self._began_ms = None

    async def refresh(self, writer: Writer, availability: LogAvailability | None, wait_s: float) -> bool:
        """Bring `write_trouble` up to date, waiting at most this long. Returns False if the probe has not ended yet."""
        if not (writer.is_writing and writer.holds_lease):
            return True
        checks = probe = self._probing.start(lambda: self._probe(writer))
        if availability is not None and availability.guard is not None:
            checks = probe | self._reading_chain.start(availability.guard.look)
        if checks:
            await asyncio.wait(checks, timeout=wait_s)
        return all(task.done() for task in probe)

    def end_checks(self) -> None:
        """Call this before the journal and the layers are closed."""
        self._probing.cancel()
        self._reading_chain.cancel()

    async def _probe(self, writer: Writer) -> None:
        try:
            async with asyncio.timeout(_PROBE_S_MAX):
                # Fails if the log was rolled back, or continued without the secret.
                await self._journal.read(writer.state.marks.position, 1)
                await self._journal.probe()
        except (JournalFailed, Closed, TimeoutError) as error:
            if not self._is_refused:
                self._log.warning("the journal does not accept writes", reason=str(error) or "timed out")
            self._is_refused = True
        else:
            self._is_refused = False


def write_trouble(writer: Writer, journal: WatchedJournal, availability: LogAvailability | None) -> str | None:
    """Why this writer cannot write; None if it can, and for a follower."""
    if not writer.is_leader:
        return None
    if not writer.holds_lease:
        return "writes fail because the writer cannot reach the journal"
    if journal.is_failing:
        return "writes fail because the journal does not accept them"
    if availability is None:
        return None
    if fork := availability.state.now.fork:
        return f"writes fail because {fork}"
    try:
        availability.shipping.check()
    except NoLayer:
        return "writes fail because no log replica is available"
    return None
