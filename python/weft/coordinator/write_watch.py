"""Whether the writer can write now, for `/health` and the overview."""

from collections.abc import Callable
from typing import Any, Final

from weft.coordinator.writer.writer import Writer
from weft.journal import Journal
from weft.model.batch import SealedBatch
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import BatchTooLarge, JournalFailed, NoLayer, PositionTaken
from weft.model.ids import Position
from weft.runtime.interfaces import Clock

_FAILURE_MS: Final = 15_000
"""How long a failed append counts unless a later one succeeds. An idle cluster may not try again for hours."""


class WatchedJournal:
    """The writer's journal, which notes the outcome of appends. A full disk may still accept the writer's pulse."""

    def __init__(self, journal: Journal, clock: Clock) -> None:
        self._journal, self._clock = journal, clock
        self._began_ms: int | None = None
        self._failed_ms: int | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._journal, name)

    @property
    def is_failing(self) -> bool:
        """Whether an append hangs, or the last one has failed lately."""
        now_ms = self._clock.monotonic_ms()
        is_hung = self._began_ms is not None and now_ms - self._began_ms >= REQUEST_MS_MAX
        return is_hung or (self._failed_ms is not None and now_ms - self._failed_ms < _FAILURE_MS)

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
            self._failed_ms = None
        finally:
            self._began_ms = None


def write_trouble(writer: Writer, journal: WatchedJournal, check_layers: Callable[[], None] | None) -> str | None:
    """Why this writer cannot write; None if it can, and for a follower."""
    if not writer.is_leader:
        return None
    if not writer.holds_lease:
        return "writes fail because the writer cannot reach the journal"
    if journal.is_failing:
        return "writes fail because the journal does not accept them"
    try:
        if check_layers is not None:
            check_layers()
    except NoLayer:
        return "writes fail because no log replica is available"
    return None
