"""Connects the writer to the followers: it hands them the committed batches, and makes answers wait for a cursor.

A write is answered when any layer's cursor has reached its batch. If no layer takes writes, a client gets 503 before
its command is decided. While two committed batches are in no layer, new commands wait, at most as long as an append may
take; then their clients get 503, and nothing has changed. If a committed batch does not reach a layer in time, the
answer is 504 with its position: the command took effect, and its batch will be shipped.
"""

from collections import deque
from collections.abc import AsyncGenerator, Collection, Sequence
from typing import Final

from weft.ledger.availability.anchor import Anchor
from weft.ledger.availability.blob_parts import wrap_batch
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.state import SHIPPED_AHEAD_BATCHES_MAX, AvailabilityState, Routing
from weft.ledger.journal import Journal
from weft.ledger.journal.envelope import OVERHEAD_BYTES
from weft.model.availability import Acknowledgement, Role
from weft.model.batch import SealedBatch
from weft.model.errors import JournalFailed, NoLayer, NotAvailableYet
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Metrics

AVAILABLE_MS_MAX: Final = 25_000
"""How long an answer waits for a layer: two blocks of a slow chain."""
_READ_BATCHES: Final = 64
"""Batches that are read from the journal at once; there is enough memory for the largest ones."""


class Shipping:
    """The committed log of one coordinator, as its writer and its followers see it."""

    def __init__(
        self,
        journal: Journal,
        key: SigningKey,
        layers: Collection[Layer],
        cursors: Cursors,
        state: AvailabilityState,
        acknowledgement: Acknowledgement,
        metrics: Metrics,
        available_ms_max: int,
        anchor: Anchor,
    ) -> None:
        self._anchor = anchor
        self._journal, self._key, self._layers, self._cursors, self._state = journal, key, layers, cursors, state
        self._waits = acknowledgement is Acknowledgement.AVAILABLE
        self.available_ms_max = available_ms_max
        self._recent: deque[SealedBatch] = deque(maxlen=2 * SHIPPED_AHEAD_BATCHES_MAX)
        """The last batches, so that followers need not read them from the journal."""
        self.inherited = Position(0)
        """Earlier writers wrote the log up to this position, and may have put its batches."""
        self.is_paused = False
        self.last_error: str | None = None
        """Why a follower failed since a cursor last moved."""
        self._batches = metrics.counter(
            "weft_batches_shipped_total", "Batches accepted by a layer, by role.", ("role",)
        )
        metrics.gauge(
            "weft_available_position", "The log position that a layer has reached.", lambda: state.now.available
        )

    @property
    def blob_bytes_max(self) -> int:
        """The largest blob that every layer accepts, so that a blob is the same in all of them."""
        return min(layer.blob_bytes_max for layer in self._layers)

    @property
    def batch_bytes_max(self) -> int:
        """The largest batch that fits one blob."""
        return self.blob_bytes_max - OVERHEAD_BYTES

    def resume(self, position: Position) -> None:
        """This coordinator writes from now on, after a log up to `position`. Followers wait for `has_cursors`."""
        self.is_paused, self.inherited = False, position
        self._state.update(committed=position, has_cursors=False)

    def pause(self) -> None:
        """Another coordinator is the writer now, and ships what no layer has yet."""
        self.is_paused = True
        self._state.update(committed=self._state.now.available)

    def offer(self, sealed: SealedBatch) -> None:
        """Take a batch that was committed and applied."""
        self._recent.append(sealed)
        self._state.update(committed=max(self._state.now.committed, sealed.batch.position))

    def check(self) -> None:
        """Raise `NoLayer` when no write could be acknowledged now."""
        if self._state.now.fork:
            raise NoLayer(self._state.now.fork)
        if self._waits and self._state.now.active is None:
            raise NoLayer("no data availability layer can accept a write now, and nothing was done; try again")

    async def has_space(self, within_ms: int) -> bool:
        """Wait until another batch may be committed, at most this long."""
        if self._waits:
            await self._state.until(
                lambda now: _is_open(now) or now.active is None or bool(now.fork), within_ms / 1_000
            )
        return not self._waits or _is_open(self._state.now)

    async def reached(self, position: Position) -> None:
        """Return when a position is available. Raises `NotAvailableYet` after the timeout, `NoLayer` after a fork."""

        def is_reached(now: Routing) -> bool:
            return now.available >= position and not self._anchor.is_missing

        if not self._waits or is_reached(self._state.now):
            return
        await self._state.until(lambda now: is_reached(now) or bool(now.fork), self.available_ms_max / 1_000)
        if not is_reached(self._state.now):
            if self._state.now.fork:
                raise NoLayer(self._state.now.fork)
            reason = f" ({self.last_error})" if self.last_error else ""
            raise NotAvailableYet(
                f"position {position} is committed, but no data availability layer has it yet{reason}; "
                "replication continues. Retry with the same Weft-Request-Id to wait longer",
                position=position,
            )

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        """At least one committed batch after a position. Raises `JournalFailed`."""
        recent = [sealed for sealed in self._recent if sealed.batch.position == after + 1 and count_max == 1]
        if not (batches := recent or await self._journal.read(after, count_max)):
            raise JournalFailed(f"the journal has lost its batch at position {after + 1}", position=after + 1)
        return batches

    async def between(self, after: int, last: int) -> AsyncGenerator[SealedBatch]:
        """The committed batches after a position, up to another. Raises `JournalFailed`."""
        while after < last:
            for sealed in await self.read(Position(after), min(_READ_BATCHES, last - after)):
                after = sealed.batch.position
                yield sealed

    def wrap(self, sealed: SealedBatch) -> list[bytes]:
        """The blobs of a batch: one, or several if it is too large for a layer."""
        return wrap_batch(self._key, sealed, self.blob_bytes_max)

    def publish(self, role: Role, count: int) -> None:
        """Tell waiting writes and the other followers that a layer's cursor has moved over so many batches."""
        self._batches.add(count, role.value)
        self.last_error = None
        self._state.update(available=self._cursors.available, in_primary=self._cursors.primary)


def _is_open(now: Routing) -> bool:
    return not now.fork and now.active is not None and now.unshipped < SHIPPED_AHEAD_BATCHES_MAX
