"""Leader election: which of several coordinators writes their shared journal, and when another one takes over.

One coordinator is the writer, and the others follow: they merge new batches, answer what follows from the state, and
refer callers to the writer for the rest. The writer renews a *pulse* beside the log. A follower that has seen neither a
new pulse nor a new batch for a whole lease begins a term of its own, by appending it right after the last batch it has
merged. No other fencing is needed. If the old writer is alive after all and appended first, the position is taken and
the new term does not begin. If the new term is first, the old writer's next position is taken, and it learns from the
log that its term has ended.

The follower measures the lease with its own clock, from when it last *saw* something new, so clocks of two machines are
never compared. What if the follower was stopped for an hour? It reads again before it judges. What if the journal does
not answer? Then no coordinator can see a pulse, and the lease starts again when the journal is back. What if the writer
was stopped, and another one has taken over? Its lease has also ended by its own clock, so it reads the end of the log
before it answers a command. What if two followers begin a term at the same time? Only one append succeeds; for the
other follower, the batch is a sign of a living writer. A writer that stops in order says so in its last pulse, and a
follower begins the next term at once.

What if a rebuild that was filling this log was interrupted? A note beside the log gives its full length, and no
coordinator begins a term before the log is that long. What if the note cannot be read? Then a half-filled log cannot be
ruled out: the coordinator follows the log as far as it goes, begins no term, refuses requests for the writer with that
reason, and reads the note again at every pulse.

An idle writer stays the writer, because it renews its pulse, which does not make the log longer.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from weft.coordinator.writer.journal_backend import JournalBackend
from weft.ledger.journal import SharedJournal
from weft.ledger.journal.incomplete_mark import check_filled, read_filling
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import JournalDamaged, JournalFailed, JournalTrimmed
from weft.model.ids import Term
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log, Metrics

TERM_PULSE_MS: Final = 1_000
"""How often a writer renews its pulse, which is beside the log and not in it."""
TERM_LEASE_MS: Final = 5_000
"""How long a writer may be silent before another coordinator takes its place: five pulses. This is the default of
WEFT_TERM_LEASE_MS."""
_PULSES_PER_LEASE: Final = 5
assert TERM_PULSE_MS * _PULSES_PER_LEASE <= TERM_LEASE_MS, "one lost pulse does not end a term"


class Pulse(msgspec.Struct, frozen=True, kw_only=True):
    """The writer's heartbeat beside the log. `count` changes each time; `ended` means that the writer has stopped."""

    term: Term
    writer: str
    count: int
    ended: bool = False


_decoder: Final = msgspec.msgpack.Decoder(Pulse)


class LeaderElection:
    """Makes this coordinator the writer if there is no other, and a follower otherwise."""

    def __init__(
        self,
        backend: JournalBackend,
        journal: SharedJournal,
        clock: Clock,
        log: Log,
        metrics: Metrics,
        *,
        name: str,
        address: str,
        on_begun: Callable[[], None],
        on_followed: Callable[[], None],
        lease_ms: int,
    ) -> None:
        """`on_begun` is called after this coordinator has begun a term, `on_followed` periodically while it follows."""
        self._backend, self._writer = backend, backend.writer
        self._journal = journal
        self._clock = clock
        self._log = log
        self._name, self._address = name, address
        self._on_begun, self._on_followed = on_begun, on_followed
        self._lease_ms = lease_ms
        self._pulse_ms = min(TERM_PULSE_MS, lease_ms // _PULSES_PER_LEASE)
        self._count = 0
        self._pulsed_ms = 0
        self._seen: bytes | None = None
        self._seen_ms: int | None = None
        self._begun = metrics.counter("weft_terms_begun_total", "Terms that this coordinator has started.")
        metrics.gauge("weft_term", "The latest term that this coordinator has seen in the log.", self._last_term)
        metrics.gauge("weft_reigns", "Whether this coordinator is the writer.", lambda: float(self._writer.is_leader))

    @property
    def sees_writer(self) -> bool:
        """Whether the log or the writer's pulse has changed within the last lease."""
        return self._is_fresh(self._clock.monotonic_ms())

    async def start(self) -> None:
        """Replay the log, and begin a term if there was never a writer or the last one has stopped in order.

        Raises `JournalFailed` if a rebuild has not filled the log to its end. It raises it also for an empty log if the
        note about a rebuild cannot be read.
        """
        unread: JournalFailed | None = None
        try:
            until = await read_filling(self._journal)
        except JournalFailed as error:
            # The log can be followed anyway; `_begin` reads the note again.
            unread = error
            self._log.warning("the rebuild marker of the log could not be read", code=error.code, reason=error.message)
        else:
            await check_filled(self._journal, until)
        await self._backend.follow()
        ledger = self._writer.state.ledger
        if ledger is None and unread is not None:
            raise unread
        sign = await self._journal.last_pulse()
        self._see(sign)
        if ledger is None or ledger.term == 0 or self._has_ended(sign):
            await self._begin(is_whole=unread is None)
        if not self._writer.is_leader:
            self._log.info("following", writer=self._last_address())

    async def run(self) -> None:
        """Write or follow until cancelled. Raises if the log can no longer be followed."""
        while True:
            if self._writer.is_leader:
                await self._lead()
            else:
                await self._follow()

    async def leave(self) -> None:
        """Mark the term as ended, after the last command was answered. Only logs if the journal does not answer."""
        if self._writer.is_leader:
            try:
                await self._journal.pulse(self._sign(ended=True))
            except JournalFailed as error:
                self._log.warning(
                    "the term could not be marked as ended; followers wait for its lease to expire",
                    code=error.code,
                    reason=error.message,
                )

    async def _lead(self) -> None:
        """Renew the pulse once. First checks the current one, which may be a newer writer's."""
        began_ms = self._clock.monotonic_ms()
        try:
            current = _parse(await self._journal.last_pulse())
            is_newest = current is None or current.term <= self._writer.term
            if not is_newest:
                self._backend.doubt()
            await self._journal.pulse(self._sign())
            if is_newest:
                self._pulsed_ms = began_ms
        except JournalFailed as error:
            self._log.warning("the writer's lease could not be renewed", code=error.code, reason=error.message)
        await asyncio.sleep(self._pulse_ms / 1_000)
        if not self._writer.is_leader:
            self._seen_ms = None
            self._log.info("following", writer=self._last_address())

    async def _follow(self) -> None:
        """Check the log and the pulse once, and begin a term if neither has changed for a lease."""
        self._on_followed()
        try:
            await self._journal.wait(self._writer.state.marks.position, self._pulse_ms)
            # Read the clock before the journal: a pause of this process in between must not count as the writer's
            # silence.
            now_ms = self._clock.monotonic_ms()
            merged = await self._backend.follow()
            sign = await self._journal.last_pulse()
            if merged or sign != self._seen or self._seen_ms is None:
                self._see(sign)
            elif now_ms - self._seen_ms < self._lease_ms and not self._has_ended(sign):
                return
            if (self._has_ended(sign) and not merged) or not self._is_fresh(now_ms):
                await self._begin()
        except JournalDamaged, JournalTrimmed:
            raise
        except JournalFailed as error:
            if self._seen_ms is not None:
                self._log.warning("the log cannot be followed now", code=error.code, reason=error.message)
            # While the journal cannot be read, a missing pulse proves nothing.
            self._seen_ms = None
            await asyncio.sleep(self._pulse_ms / 1_000)

    async def _begin(self, *, is_whole: bool = False) -> None:
        """Begin a term. `is_whole` means that the log was just checked to be complete."""
        if not is_whole and not await self._is_whole():
            return
        self._pulsed_ms = self._clock.monotonic_ms()
        if not await self._begin_term():
            self._seen_ms = None
            return
        self._writer.hold_back("")
        self._begun.add()
        self._log.info("term begun", term=self._writer.term, writer=self._name, address=self._address)
        self._on_begun()

    async def _begin_term(self) -> bool:
        """Append the term's first batch. If the journal does not take it, a later call tries again."""
        try:
            return await self._backend.begin_term(self._name, self._address, self._lease_holds)
        except JournalDamaged, JournalTrimmed:
            raise
        except JournalFailed as error:
            self._writer.hold_back(f"the journal does not accept a new term: {error.message}")
            return False

    async def _is_whole(self) -> bool:
        """Whether the log is known to be complete, and not half filled by a rebuild. Only then may a term begin."""
        try:
            await check_filled(self._journal, await read_filling(self._journal))
        except JournalDamaged, JournalTrimmed:
            raise
        except JournalFailed as error:
            if self._writer.hold_back(f"it cannot rule out that half of the log is missing: {error.message}"):
                self._log.warning("not starting a term", code=error.code, reason=error.message)
            return False
        return True

    def _see(self, sign: bytes) -> None:
        self._writer.hold_back("")
        self._seen, self._seen_ms = sign, self._clock.monotonic_ms()

    def _is_fresh(self, now_ms: int) -> bool:
        return self._seen_ms is not None and now_ms - self._seen_ms < self._lease_ms

    def _has_ended(self, sign: bytes) -> bool:
        """Whether the pulse says that the writer of the last term has stopped. Pulses of earlier terms do not count."""
        pulse, ledger = _parse(sign), self._writer.state.ledger
        return pulse is not None and pulse.ended and ledger is not None and pulse.term == ledger.term

    def _lease_holds(self) -> bool:
        """Whether followers must still treat this writer as alive: their lease, minus one pulse interval."""
        return self._clock.monotonic_ms() - self._pulsed_ms < self._lease_ms - self._pulse_ms

    def _sign(self, *, ended: bool = False) -> bytes:
        self._count += 1
        return canonical_bytes(Pulse(term=self._writer.term, writer=self._name, count=self._count, ended=ended))

    def _last_term(self) -> float:
        ledger = self._writer.state.ledger
        return float(ledger.term) if ledger is not None else 0.0

    def _last_address(self) -> str:
        ledger = self._writer.state.ledger
        return ledger.address if ledger is not None else ""


def _parse(sign: bytes) -> Pulse | None:
    """Decode a pulse; None for one of another version, which still counts as a sign of life."""
    try:
        return _decoder.decode(sign)
    except UNDECODABLE:
        return None
