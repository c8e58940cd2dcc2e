"""GET /events: streams every event after a position, in order and without a gap, for as long as the client listens.

Each stream reads from the journal; the writer does not feed it. A watcher keeps its own position and reads the next
batches when it has sent the last ones, so a slow watcher does not delay the others and nothing is queued for it. The
newest batches are cached, because all watchers want them at the same time.

    event: NodeRegistered
    id: 17.2                                    the third event of the batch at position 17
    data: {"position": 17, "index": 2, "last": true, "kind": "NodeRegistered", …}

A batch applies as a whole or not at all. `last` is true on its last event, so that a reader can wait for whole batches.
A client resumes a broken stream after the last id it saw: `Last-Event-ID: 17.2`, or `?from=17.2`. `?from=17` resumes
after the whole batch at 17, which matches a `Weft-Position` of 17.

What if the journal was trimmed past the wanted position? The answer is 410 with the oldest position left, before any
event: the client reads the state and follows the log from its position. What if the position is past the end of the
log? Then it belongs to another log, and the answer is 409.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Final, NamedTuple

from weft.api.events import WATCH_QUIET_MS, EventInfo, encode_event
from weft.api.server import Call, Stream
from weft.coordinator.writer.changes import Changes
from weft.ledger.journal import Journal
from weft.model.batch import SealedBatch
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import InvalidField, NotReached, PositionAhead, PositionCompacted, Unavailable
from weft.model.ids import Position
from weft.runtime.telemetry import Metrics

WATCH_BATCHES_MAX: Final = 256
"""Batches read at once for one watcher, and cached for the others."""
WATCHERS_MAX: Final = 1_024
"""Clients that watch at once. Each is a connection and a task that wakes with every batch."""

SSE: Final = b"text/event-stream"
LAST_EVENT_ID: Final = b"last-event-id"
QUIET: Final = b": still here\n\n"


class Cursor(NamedTuple):
    """A point between two events: after event `event` of the batch at `position`, or after the whole batch if None."""

    position: Position
    event: int | None = None


class EventHandlers:
    """Handles GET /events, and makes any other read wait until the log has reached a position."""

    def __init__(
        self,
        journal: Journal,
        position: Callable[[], Position],
        changes: Changes,
        metrics: Metrics,
        may_be_stale: Callable[[], bool],
    ) -> None:
        """While this coordinator `may_be_stale`, it closes idle streams, so that clients turn to another one."""
        self._may_be_stale = may_be_stale
        self._journal = journal
        self._position = position
        self._changes = changes
        self._recent: deque[SealedBatch] = deque(maxlen=WATCH_BATCHES_MAX)
        self._reading = asyncio.Lock()
        self._watching = 0
        self._sent = metrics.counter("weft_events_streamed_total", "Events sent to watchers.")
        metrics.gauge("weft_watchers", "Open event streams.", lambda: self._watching)

    async def watch_events(self, call: Call) -> Stream:
        """GET /events."""
        since = parse_cursor(call.query.since)
        if (last_seen := call.header(LAST_EVENT_ID)) is not None:
            since = parse_cursor(last_seen.decode("latin-1"), "Last-Event-ID")
        if self._may_be_stale():
            raise Unavailable("this coordinator has lost contact with the journal; ask another one", reason="journal")
        await self._check(since)
        if self._watching >= WATCHERS_MAX:
            raise Unavailable(f"{self._watching} event streams are already open", reason="watchers")
        return Stream(self._follow(since, call.query.follow), SSE)

    async def reach(self, at_least: int) -> None:
        """Wait until the log reaches a position. Raises `NotReached` if it does not in time."""
        if self._position() >= at_least:
            return
        if not await self._changes.until(lambda: self._position() >= at_least, REQUEST_MS_MAX):
            raise NotReached(
                f"the log is at position {self._position()} and did not reach {at_least} in {REQUEST_MS_MAX} ms",
                position=self._position(),
                at_least=at_least,
            )

    async def _check(self, since: Cursor) -> None:
        tail = self._position()
        if since.position > tail:
            raise PositionAhead(
                f"the log is at position {tail}; {since.position} belongs to another log, or is not committed yet",
                **{"from": since.position, "position": tail},
            )
        oldest = await self._journal.oldest()
        # To resume in the middle of a batch, the stream needs that batch itself.
        needed = since.position + 1 if since.event is None else since.position
        if oldest and needed < oldest:
            raise PositionCompacted(
                f"the log starts at position {oldest}; read the state, and follow from its Weft-Position",
                **{"from": since.position, "oldest": oldest},
            )

    async def _follow(self, since: Cursor, follow: bool) -> AsyncGenerator[bytes]:
        """Yield every event after a place; with `follow`, future ones too."""
        end = self._position()
        after = since.position if since.event is None else Position(since.position - 1)
        self._watching += 1
        try:
            while True:
                while after < self._position() and (follow or after < end):
                    for sealed in await self._read(after):
                        after = sealed.batch.position
                        if not follow and after > end:
                            return
                        seen = since.event if after == since.position else None
                        if part := self._format(sealed, seen):
                            yield part
                if not follow:
                    return
                reached = after
                if not await self._changes.until(lambda: self._position() > reached, WATCH_QUIET_MS):  # noqa: B023
                    if self._changes.is_draining or self._may_be_stale():
                        return
                    yield QUIET
        finally:
            self._watching -= 1

    async def _read(self, after: Position) -> Sequence[SealedBatch]:
        """The next batches, from the cache if it has them."""
        if (found := self._cached(after)) is not None:
            return found
        async with self._reading:
            # The previous holder of the lock may have read the wanted batches.
            if (found := self._cached(after)) is not None:
                return found
            read = await self._journal.read(after, WATCH_BATCHES_MAX)
            # The journal may already hold a batch that is not merged yet. Watchers see a batch only after it is merged.
            merged = self._position()
            run = [sealed for sealed in read if sealed.batch.position <= merged]
            if run and run[-1].batch.position == merged:
                self._recent.clear()
                self._recent.extend(run)
            return run

    def _cached(self, after: Position) -> list[SealedBatch] | None:
        if not self._recent or after + 1 < self._recent[0].batch.position:
            return None
        return [sealed for sealed in self._recent if sealed.batch.position > after] or None

    def _format(self, sealed: SealedBatch, seen: int | None) -> bytes:
        """A batch's events in the stream's format, leaving out those up to index `seen`."""
        batch, parts = sealed.batch, []
        for index, entry in enumerate(batch.entries):
            if seen is not None and index <= seen:
                continue
            kind = type(entry.event).__name__
            info = EventInfo(
                position=batch.position,
                index=index,
                last=index == len(batch.entries) - 1,
                sequence=entry.sequence,
                at_ms=batch.at_ms,
                cause=entry.cause,
                kind=kind,
                event=entry.event,
                actor=entry.actor,
            )
            parts.append(
                b"event: %b\nid: %d.%d\ndata: %b\n\n" % (kind.encode(), batch.position, index, encode_event(info))
            )
        self._sent.add(len(parts))
        return b"".join(parts)


def parse_cursor(text: str, field: str = "from") -> Cursor:
    """Parse an event id: "17" means after the whole batch at 17, "17.2" after its third event."""
    position, dot, index = text.partition(".")
    if not _is_number(position) or (dot and not _is_number(index)):
        raise InvalidField("a log cursor must be a position, or a position and an index like 17.2", field=field)
    return Cursor(Position(int(position)), int(index) if dot else None)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 15
