"""Blobs that are in no journal: those of `POST /da/post`, and the parts of snapshots.

A blob goes to the layer that takes writes. If that is a fallback, the blob is on a list on this disk before it is
acknowledged. When the primary is back, listed blobs are copied to it, and each leaves the list only after its bytes
were read back from there. A blob with too many failures is *stuck*: it is shown to the operator and retried on request,
and never dropped. Only the counts are held in memory, so a long outage needs no more memory than a short one.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from weft.ledger.availability.health_checks import Monitor
from weft.ledger.availability.layer import Commitment, Receipt, read_blob
from weft.ledger.availability.notes import Notes, Statement
from weft.ledger.availability.shipping import AVAILABLE_MS_MAX
from weft.ledger.availability.state import AvailabilityState, Routing
from weft.ledger.availability.watched_layer import PUT_AGAIN_MS, WatchedLayer, format_failure
from weft.model.availability import FALLBACKS, PendingBlob, ReconcilePolicy, Role
from weft.model.errors import BlobMissing, LayerFailed, LayerRefused, LayerUnknown, NoLayer, PendingFailed
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log, Metrics

SETTLED_KEPT_MAX: Final = 10_000
"""Copied blobs whose fallback is remembered. The consistency report looks for them in both layers."""
_ERRORS_MAX: Final = 100
"""Errors in one report. The list has the last error of each blob."""

_ADD: Final = "INSERT OR IGNORE INTO pending (commitment, source, stored_at_ms, size_bytes) VALUES (?, ?, ?, ?)"
_COLUMNS: Final = PendingBlob.__struct_fields__
_READ: Final = (
    f"SELECT {', '.join(_COLUMNS)} FROM pending "  # noqa: S608 - names of fields
    "WHERE sequence > ?1 AND position IS NULL AND (?2 IS NULL OR is_stuck = ?2) ORDER BY sequence LIMIT ?3"
)
_FAIL: Final = "UPDATE pending SET retry_count = retry_count + 1, last_error = ?, is_stuck = ? WHERE sequence = ?"
_SETTLE: Final = (
    "INSERT OR REPLACE INTO settled SELECT sequence, commitment, source FROM pending WHERE sequence = ?1",
    "DELETE FROM pending WHERE sequence = ?1",
)
_FORGET: Final = "DELETE FROM settled WHERE sequence <= (SELECT max(sequence) FROM settled) - ?"
_COUNTS: Final = "SELECT max(pending), max(stuck) FROM counts"
"""If the only row is missing, this gives a row of NULLs, which is refused."""


class Placed(NamedTuple):
    """The layer that stores a blob, and its receipt."""

    role: Role
    receipt: Receipt


class Report(msgspec.Struct, kw_only=True):
    """What one attempt to copy everything pending to the primary has done."""

    processed: int = 0
    reconciled: int = 0
    failed: int = 0
    errors: list[str] = []


class PostedBlobs:
    """Stores and reads single blobs, and copies those that only a fallback has to the primary."""

    def __init__(
        self,
        layers: Mapping[Role, WatchedLayer],
        notes: Notes,
        state: AvailabilityState,
        monitor: Monitor,
        policy: ReconcilePolicy,
        clock: Clock,
        log: Log,
        metrics: Metrics,
    ) -> None:
        self._layers, self._notes, self._state, self._monitor = layers, notes, state, monitor
        self._policy, self._clock, self._log = policy, clock, log
        self._copying = asyncio.Lock()
        self._copied = metrics.counter("weft_reconciled_blobs_total", "Pending blobs tried, by outcome.", ("outcome",))

    async def post(self, blob: bytes, within_ms: int = AVAILABLE_MS_MAX) -> Placed:
        """Store a blob in the layer that takes writes, and try again or elsewhere until the time is over.

        Raises the last error: `LayerUnknown` when a layer may have stored it, `NoLayer` when there was none to use.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + within_ms / 1_000
        last: LayerFailed = NoLayer("no data availability layer can accept a write now; try again")
        while (left_s := ends_s - loop.time()) > 0:
            if (role := self._state.now.active) is None:
                await self._state.until(lambda now: now.active is not None, left_s)
                continue
            try:
                return await self._post_to(role, blob, left_s)
            except LayerFailed as error:
                # A layer makes its own retries (DA_RETRY_COUNT). Without a fallback, only a lost answer gets one more.
                is_lost = isinstance(error, LayerUnknown) and not isinstance(last, LayerUnknown)
                if isinstance(error, LayerRefused | PendingFailed) or (len(self._layers) == 1 and not is_lost):
                    raise
                last = error
            if role is not Role.PRIMARY:
                self._monitor.check_soon(role)
            pause_s = min(ends_s - loop.time(), PUT_AGAIN_MS / 1_000)
            await self._state.until(lambda now, role=role: now.active is not role, pause_s)  # type: ignore[misc]
        raise last

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob or a batch, verified, from any layer that has it.

        Raises `BlobMissing` when every layer says that it is missing, otherwise the first other error.
        """
        listed = [
            row[0] for row in await self._notes.ask("SELECT source FROM pending WHERE commitment = ?", commitment)
        ]
        now, failure = self._state.now, None
        for role in sorted(
            self._layers, key=lambda role: (not now.is_healthy(role), role not in listed, role in FALLBACKS)
        ):
            try:
                return await read_blob(self._layers[role], commitment)
            except BlobMissing:
                continue
            except LayerFailed as error:
                failure = failure or error
        raise failure or BlobMissing(f"no layer holds a blob with commitment {commitment}", commitment=commitment)

    async def pending(self, after: int, count_max: int, is_stuck: bool | None = None) -> list[PendingBlob]:
        """The listed blobs after a sequence number: all, only stuck ones, or only the others."""
        rows = await self._notes.ask(_READ, after, is_stuck, count_max)
        try:
            return [msgspec.convert(dict(zip(_COLUMNS, row, strict=True)), PendingBlob, strict=False) for row in rows]
        except msgspec.ValidationError as error:
            raise self._notes.damaged(f"a listed blob is invalid ({error})") from error

    async def settled(self, count_max: int) -> list[tuple[Commitment, Role]]:
        """Blobs that were copied to the primary, with their fallbacks; newest first."""
        query = "SELECT commitment, source FROM settled ORDER BY sequence DESC LIMIT ?"
        return await self._notes.ask(query, count_max, row=tuple[Commitment, Role])

    async def run(self) -> None:
        """Copy listed blobs whenever the primary works, with growing pauses after failures, until cancelled."""
        failure_count = 0
        while self._policy.auto:
            if not _has_work(self._state.now):
                failure_count = 0
                await self._state.until(_has_work)
            report = Report()
            try:
                await self.copy_all(report)
            except PendingFailed as error:
                self._log.warning("posted blobs could not be copied", code=error.code, reason=error.message)
            failure_count = 1 if report.reconciled else failure_count + 1
            await self._state.until(lambda now: not _has_work(now), self._policy.pause_ms(failure_count) / 1_000)

    async def copy_all(self, report: Report, *, with_stuck: bool = False) -> None:
        """Try each listed blob once, while the primary works. Raises `PendingFailed`."""
        async with self._copying:
            after, at_once, stuck = 0, self._policy.at_once, None if with_stuck else False
            while _works(self._state.now) and (group := await self.pending(after, self._policy.batch_size, stuck)):
                after = group[-1].sequence
                changes: list[Statement] = [(_FORGET, (SETTLED_KEPT_MAX,))]
                for start in range(0, len(group), at_once):
                    if _works(self._state.now):
                        outcomes = await asyncio.gather(*(self._copy(blob, report) for blob in group[start:][:at_once]))
                        changes[:0] = [statement for outcome in outcomes for statement in outcome]
                await self._write(*changes)

    async def count(self) -> None:
        """Publish the length of the list."""
        ((posted, stuck),) = await self._notes.ask(_COUNTS, row=tuple[int, int])
        self._state.update(posted=posted, posted_stuck=stuck)

    async def _post_to(self, role: Role, blob: bytes, within_s: float) -> Placed:
        receipt = await self._state.during(lambda now: now.active is role, self._layers[role].put(blob), within_s)
        if role is not Role.PRIMARY:
            # The caller may be cancelled, but the layer has the blob, so it must get on the list.
            await asyncio.shield(self._write((_ADD, (receipt.commitment, role.value, self._clock.now_ms(), len(blob)))))
        return Placed(role, receipt)

    async def _copy(self, blob: PendingBlob, report: Report) -> Sequence[Statement]:
        """Copy a blob to the primary and read it back. Returns how its row changes."""
        primary, commitment = self._layers[Role.PRIMARY], Commitment(blob.commitment)
        report.processed += 1
        try:
            await self._state.during(_works, primary.put(await self.get(commitment)))
            await read_blob(primary, commitment)
        except LayerFailed as error:
            report.failed += 1
            report.errors[:] = [*report.errors, f"{commitment}: {format_failure(error)}"][:_ERRORS_MAX]
            # If the primary itself is down, every blob fails, and none may become stuck for it.
            await self._monitor.check(Role.PRIMARY)
            if not _works(self._state.now):
                return ()
            is_stuck = blob.is_stuck or blob.retry_count >= self._policy.max_retries
            self._copied.add(1, "stuck" if is_stuck else "failed")
            if is_stuck:
                self._log.error("a pending blob is stuck", commitment=commitment, reason=error.message)
            return [(_FAIL, (format_failure(error), is_stuck, blob.sequence))]
        report.reconciled += 1
        self._copied.add(1, "reconciled")
        return [(statement, (blob.sequence,)) for statement in _SETTLE]

    async def _write(self, *statements: Statement) -> None:
        await self._notes.put({}, *statements)
        await self.count()


def _works(now: Routing) -> bool:
    return now.active is Role.PRIMARY


def _has_work(now: Routing) -> bool:
    return _works(now) and now.posted > now.posted_stuck


def has_listed_blobs(notes: Notes) -> bool:
    """Whether the list has a row, before any other use of the file. Raises `PendingFailed`."""
    ((posted, _),) = notes.ask_at_start(_COUNTS, row=tuple[int, int])
    return bool(posted)
