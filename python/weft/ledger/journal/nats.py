"""A journal in a NATS JetStream stream: each batch is a message, and the stream's sequence is the position.

An append names the last sequence it expects, so the server refuses all writers but one. It uses the batch's digest as
message id, so repeating it is harmless. If the answer is lost, the append is repeated with the same id. Either it
succeeds, or the server reports that the position is taken, and the id there shows whether by this batch. If there is no
answer at all, because three servers are electing a leader, the append fails with an unknown outcome, and the writer
reads the tail.

The stream republishes the headers of stored messages to wake followers. This is only a hint, sent after the commit, and
may get lost. The pulse is in a second stream, which keeps one message; the note is in a third. If one of the streams
already exists, `nats_streams` checks whether it would keep every message, and the journal refuses it otherwise. A
single server keeps the pulse in memory, and loses its stream when it restarts; the next pulse creates it again.

After some errors from a server, the client closes permanently instead of reconnecting; the next request then creates a
new client.

Durability depends on the server. With `sync_interval: always` it syncs before it answers, otherwise up to two minutes
later. `weft.ledger.journal.nats_sync` refuses such a server.
"""

import asyncio
import contextlib
import json
from collections.abc import Iterator, Sequence
from typing import Any, Final

from nats.errors import ConnectionClosedError, NoRespondersError
from nats.errors import Error as NatsError
from nats.js import JetStreamContext
from nats.js.api import StreamConfig
from nats.js.errors import APIError, NoStreamResponseError, NotFoundError
from nats.js.errors import Error as JetStreamError

from weft.ledger.journal.batch_verification import StoredBatch, damaged, not_empty, too_large, trimmed, verify_run
from weft.ledger.journal.interface import (
    BATCH_BYTES_MAX,
    JOURNAL_APPEND_MS_MAX,
    JOURNAL_CONNECT_MS_MAX,
    JOURNAL_READ_BYTES_MAX,
)
from weft.ledger.journal.nats_client import (
    PAUSE_S,
    LoginRefusedError,
    NatsClient,
    UntrustedServerError,
    check_version,
    close_in_background,
    connect,
)
from weft.ledger.journal.nats_streams import (
    StreamNames,
    bounded,
    largest_first,
    may_pass,
    needs_bound,
    wanted_streams,
    why_full,
    why_leaderless,
    why_unfit,
)
from weft.ledger.journal.nats_sync import check_sync
from weft.model.batch import SealedBatch, unseal
from weft.model.constants import CONNECT_MS_MAX, KIB, REQUEST_MS_MAX
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.errors import JournalDamaged, JournalFailed, Misconfigured, PositionTaken
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation

MESSAGE_SPARE_BYTES: Final = 4 * KIB
"""Space for a message's headers, which count towards the largest message of a NATS server."""
JOURNAL_TRY_MS: Final = 1_000
"""The time after which an unanswered append is sent again under the same id."""
assert JOURNAL_TRY_MS * 2 < JOURNAL_APPEND_MS_MAX, "an append is sent more than once before it fails"

_DIGEST: Final = "Nats-Msg-Id"
"""A batch's digest is its message id, and the server ignores a second message with the same id within two minutes."""
_EXPECTED: Final = "Nats-Expected-Last-Sequence"
_SEQUENCE: Final = "Nats-Sequence"
_WRONG_SEQUENCE: Final = "wrong last sequence"
_READ_COUNT_MAX: Final = 512
_LOST_S_MAX: Final = 2.0
"""How long a client may try to reconnect by itself. Closing a dead connection can block it for many minutes."""
_SERVER_ERRORS: Final = (NatsError, JetStreamError, OSError, TimeoutError)


class NatsJournal:
    """A journal in the stream `location.name`. `open` creates the stream, or checks an existing one."""

    def __init__(self, location: JournalLocation, connection: NatsClient) -> None:
        self.path = location.shown
        self._location = location
        self._connection = connection
        self._jetstream = connection.jetstream(timeout=JOURNAL_TRY_MS / 1_000)
        self._names = StreamNames.of(location.name)
        self._stream, self._subject = self._names.log, self._names.log_subject
        self._reconnecting = asyncio.Lock()
        self._closed = False
        self._listens = False
        self._lost_s: float | None = None
        self._reconnect_count = 0
        self._notified = asyncio.Event()
        self._notified_position = 0
        self._known: tuple[Position, Digest] = (Position(0), NO_DIGEST)

    @classmethod
    async def open(cls, location: JournalLocation) -> "NatsJournal":
        """Connect. Raises `JournalFailed` when no server answers, `Misconfigured` when servers would lose batches."""
        try:
            connection = await connect(location.servers, JOURNAL_CONNECT_MS_MAX)
        except UntrustedServerError as error:
            raise Misconfigured(
                f"the NATS server at {location.shown} is not trusted ({error}); require TLS there, and name a private "
                "CA in SSL_CERT_FILE",
                variable="WEFT_JOURNAL",
            ) from error
        except LoginRefusedError as error:
            raise Misconfigured(
                f"the NATS server at {location.shown} rejected the login ({error}); check the user and the password, "
                "or the token, in WEFT_JOURNAL",
                variable="WEFT_JOURNAL",
            ) from error
        except _SERVER_ERRORS as error:
            raise JournalFailed(f"cannot reach {location.shown}: {_reason(error)}", path=location.shown) from error
        await check_version(connection, location)
        journal = cls(location, connection)
        try:
            # After connecting, because a server that is still starting is waited for there.
            await check_sync(location)
            for wanted in wanted_streams(journal._names, location.replicas):
                await journal._ensure_stream(wanted)
        except BaseException:
            await connection.close()
            raise
        return journal

    @property
    def batch_bytes_max(self) -> int:
        """The server's message limit without the headers."""
        return min(BATCH_BYTES_MAX, self._connection.max_payload - MESSAGE_SPARE_BYTES)

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch after `expected_position`; the servers have it when this returns, synced if so configured."""
        if len(sealed.body) > self.batch_bytes_max:
            raise too_large(self.path, len(sealed.body), self.batch_bytes_max)
        name = sealed.digest.hex()
        headers = {_EXPECTED: str(expected_position), _DIGEST: name}
        loop = asyncio.get_running_loop()
        deadline_s, sent_before = loop.time() + JOURNAL_APPEND_MS_MAX / 1_000, False
        while True:
            try:
                jetstream = await self._context()
                answer = await jetstream.publish(
                    self._subject, sealed.body, timeout=JOURNAL_TRY_MS / 1_000, headers=headers
                )
            except _SERVER_ERRORS as error:
                if isinstance(error, APIError) and _WRONG_SEQUENCE in (error.description or ""):
                    if sent_before and await self._is_there(expected_position + 1, name):
                        break
                    raise await self._taken(expected_position, error) from error
                if loop.time() >= deadline_s or self._closed:
                    raise self._failed("append to", error) from error
                # No server answered, or there is no leader yet. With the same id and expected sequence it takes effect
                # only once.
                sent_before = True
                await asyncio.sleep(PAUSE_S)
                continue
            if answer.duplicate and not sent_before:
                raise await self._taken(expected_position, None)
            break
        self._known = (sealed.batch.position, sealed.digest)

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        oldest, tail = await self._bounds()
        while True:
            try:
                return await self._read(after, count_max, oldest, tail)
            except JournalDamaged:
                # A server steps over deleted messages, so a trim during the read looks like a gap.
                before, (oldest, tail) = oldest, await self._bounds()
                if oldest <= before:
                    raise

    async def _read(self, after: Position, count_max: int, oldest: Position, tail: Position) -> Sequence[SealedBatch]:
        if after + 1 < oldest:
            raise trimmed(self.path, after + 1, oldest)
        last = min(after + count_max, tail)
        if after > tail:
            raise damaged(self.path, tail + 1, "is missing")
        if last <= after:
            return []
        parent = await self._digest_at(after, oldest)
        rows: list[StoredBatch] = []
        before = parent or NO_DIGEST
        for row in await self._fetch(after + 1, last):
            rows.append(row._replace(parent=_parent_of(row) if parent is None and not rows else before))
            before = Digest(row.digest)
        run = verify_run(rows, after, parent, self.path)
        if len(run) < last - after:
            raise damaged(self.path, after + len(run) + 1, "is missing")
        self._known = (run[-1].batch.position, run[-1].digest)
        return run

    async def probe(self) -> None:
        """Check the limits of the stream and its account. A message cannot be tried without taking a position."""
        with self._failing("write to"):
            jetstream = await self._context()
            stream, account = await jetstream.stream_info(self._stream), await jetstream.account_info()
        if (reason := why_full(stream, account)) is not None:
            raise JournalFailed(f"cannot write to {self.path}: {reason}", path=self.path)

    async def oldest(self) -> Position:
        oldest, tail = await self._bounds()
        return Position(oldest if oldest <= tail else 0)

    async def tail(self) -> Position:
        """The position of the last batch, according to the stream's leader."""
        return (await self._bounds())[1]

    async def trim(self, before: Position) -> None:
        oldest, tail = await self._bounds()
        before = min(before, tail)
        if before <= oldest:
            # There is nothing to delete, and some servers would delete everything.
            return
        with self._failing("trim"):
            await (await self._context()).purge_stream(self._stream, seq=before)

    async def begin(self, after: Position, digest: Digest) -> None:
        """Make an empty stream start after a position."""
        if (tail := await self.tail()) > 0:
            raise not_empty(self.path, tail)
        if after == 0:
            return
        with self._failing("begin"):
            await (await self._context()).purge_stream(self._stream, seq=after + 1)
        self._known = (after, digest)

    async def wait(self, after: Position, ms_max: int) -> None:
        if self._notified_position > after:
            # Used only once: otherwise a wrong notification would end every later wait at once.
            self._notified_position = 0
            return
        if not self._listens or self._connection.is_closed:
            # Only followers wait, and only they subscribe; a writer would only receive its own batches.
            with contextlib.suppress(*_SERVER_ERRORS):
                await self._context()
                await self._connection.subscribe(f"{self._subject}.kept", cb=self._on_stored)
                self._listens = True
        self._notified.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ms_max / 1_000):
                await self._notified.wait()

    async def pulse(self, sign: bytes) -> None:
        """Store the writer's heartbeat."""
        try:
            await self._publish(self._names.pulse_subject, sign, "a pulse")
        except JournalFailed as error:
            if not isinstance(error.__cause__, NoStreamResponseError):
                raise
            # The stream in memory is gone, or has no leader yet. In the second case creating it changes nothing.
            await self._create_pulse_stream()
            await self._publish(self._names.pulse_subject, sign, "a pulse")

    async def last_pulse(self) -> bytes:
        return await self._last(self._names.pulses, self._names.pulse_subject, "a pulse")

    async def note(self, text: bytes) -> None:
        await self._publish(self._names.note_subject, text, "a note")

    async def last_note(self) -> bytes:
        return await self._last(self._names.notes, self._names.note_subject, "a note")

    async def close(self) -> None:
        self._closed = True
        closing = asyncio.ensure_future(self._connection.close())
        await asyncio.wait({closing}, timeout=CONNECT_MS_MAX / 1_000)
        closing.cancel()

    async def _publish(self, subject: str, content: bytes, what: str) -> None:
        with self._failing(f"write {what} to"):
            await (await self._context()).publish(subject, content, timeout=JOURNAL_TRY_MS / 1_000)

    async def _last(self, stream: str, subject: str, what: str) -> bytes:
        with self._failing(f"read {what} from"), contextlib.suppress(NotFoundError):
            return (await (await self._context()).get_last_msg(stream, subject)).data or b""
        return b""

    async def _create_pulse_stream(self) -> None:
        _, pulses, _ = wanted_streams(self._names, self._location.replicas)
        with self._failing("write the lease to"):
            await self._context()
            await self._create_stream(pulses)

    async def _ensure_stream(self, wanted: StreamConfig) -> None:
        """Create a stream, or check the existing one."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + JOURNAL_CONNECT_MS_MAX / 1_000
        while True:
            try:
                found = (await self._jetstream.stream_info(str(wanted.name))).config
                break
            except NotFoundError:
                try:
                    found = await self._create_stream(wanted)
                    break
                except _SERVER_ERRORS as error:
                    last: Exception = error
            except _SERVER_ERRORS as error:
                last = error
            # A refusal is final. Errors of servers that still connect to each other, or create the stream right now,
            # are no refusals.
            refused = isinstance(last, APIError) and last.code == 400 and not may_pass(last)
            refused = refused or bool(self._connection.refusal)
            if refused or loop.time() >= deadline_s:
                raise self._failed(f"create the stream {wanted.name} in", last) from last
            await asyncio.sleep(PAUSE_S)
        if (reason := why_unfit(found, wanted)) is not None:
            raise Misconfigured(
                f"the stream {wanted.name} at {self.path} {reason}; choose another name, as in nats://host:4222/name",
                variable="WEFT_JOURNAL",
            )

    async def _create_stream(self, wanted: StreamConfig) -> StreamConfig:
        """Create a stream, with the largest size that the account allows if it requires one."""
        try:
            return (await self._jetstream.add_stream(wanted)).config
        except APIError as error:
            if not needs_bound(error):
                raise
        limits = (await self._jetstream.account_info()).limits
        for size_bytes in largest_first(wanted, limits):
            try:
                return (await self._jetstream.add_stream(bounded(wanted, size_bytes))).config
            except APIError as error:
                refusal = error
        raise refusal

    async def _context(self) -> JetStreamContext:
        """The JetStream context, with a new client if the old one is lost. Raises connection errors."""
        if self._connection.is_connected:
            self._lost_s = None
            return self._jetstream
        if not self._is_lost():
            return self._jetstream
        async with self._reconnecting:
            if self._closed:
                raise ConnectionClosedError
            if self._is_lost():
                lost, self._connection = self._connection, await connect(self._next_servers(), CONNECT_MS_MAX)
                close_in_background(lost)
                self._jetstream = self._connection.jetstream(timeout=JOURNAL_TRY_MS / 1_000)
                self._listens, self._lost_s = False, None
        return self._jetstream

    def _next_servers(self) -> tuple[str, ...]:
        """The servers, each first in turn, because a silent server takes all the time that one attempt has."""
        self._reconnect_count += 1
        servers = self._location.servers
        first = self._reconnect_count % len(servers)
        return (*servers[first:], *servers[:first])

    def _is_lost(self) -> bool:
        """Whether the client has closed itself, or has tried to reconnect for too long."""
        if self._connection.is_closed:
            return True
        if self._connection.is_connected:
            return False
        now_s = asyncio.get_running_loop().time()
        if self._lost_s is None:
            self._lost_s = now_s
        return now_s - self._lost_s > _LOST_S_MAX

    async def _on_stored(self, message: Any) -> None:
        """Called when the stream has stored a message."""
        self._notified_position = max(self._notified_position, int((message.headers or {}).get(_SEQUENCE, 0)))
        self._notified.set()

    async def _bounds(self) -> tuple[Position, Position]:
        """The first and the last position, by the leader. In an empty journal the first is greater than the last."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + REQUEST_MS_MAX / 1_000
        while True:
            with self._failing("read"):
                stream = await (await self._context()).stream_info(self._stream)
            if (reason := why_leaderless(stream)) is None:
                return Position(max(1, stream.state.first_seq)), Position(stream.state.last_seq)
            if loop.time() >= deadline_s:
                raise JournalFailed(f"cannot read {self.path}: {reason}", path=self.path)
            await asyncio.sleep(PAUSE_S)

    async def _digest_at(self, position: Position, oldest: Position) -> Digest | None:
        """The digest that the next batch must name as its parent; None if the batch at this position was trimmed."""
        if position == 0:
            return NO_DIGEST
        if position == self._known[0]:
            return self._known[1]
        if position < oldest:
            return None
        rows = await self._fetch(position, position)
        if not rows:
            raise damaged(self.path, position, "is missing")
        return Digest(rows[0].digest)

    async def _fetch(self, first: int, last: int) -> list[StoredBatch]:
        """The messages between two sequences, from any replica. Retries if the replica lags behind the leader."""
        rows: list[StoredBatch] = []
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + REQUEST_MS_MAX / 1_000
        while first <= last:
            count = min(_READ_COUNT_MAX, last - first + 1)
            try:
                found = await self._ask(first, count)
            except _SERVER_ERRORS as error:
                if loop.time() >= deadline_s:
                    raise self._failed("read", error) from error
                found = []
            if not found:
                if loop.time() >= deadline_s:
                    raise await self._missing(first)
                await asyncio.sleep(PAUSE_S)
                continue
            rows += found
            if found[-1].position != first + len(found) - 1:
                # A message in between is missing; verifying the batches reports which.
                return rows
            first = found[-1].position + 1
            deadline_s = loop.time() + REQUEST_MS_MAX / 1_000
        return rows

    async def _ask(self, first: int, count: int) -> list[StoredBatch]:
        """Send one request that is answered by many messages and a final one without a body."""
        await self._context()
        inbox = self._connection.new_inbox()
        answers = await self._connection.subscribe(inbox)
        try:
            question = {"seq": first, "batch": count, "max_bytes": JOURNAL_READ_BYTES_MAX}
            await self._connection.publish(
                f"$JS.API.DIRECT.GET.{self._stream}", json.dumps(question).encode(), reply=inbox
            )
            rows: list[StoredBatch] = []
            while len(rows) <= count:
                message = await answers.next_msg(timeout=JOURNAL_TRY_MS / 1_000)
                headers = message.headers or {}
                status = headers.get("Status")
                if status == "503":
                    raise NoRespondersError
                if status is not None and not message.data:
                    break
                position = int(headers[_SEQUENCE])
                rows.append(StoredBatch(position, b"", _digest_of(headers, position, self.path), message.data))
        finally:
            await answers.unsubscribe()
        return rows

    async def _missing(self, position: int) -> JournalFailed:
        """The error for a position that no replica returned in time: missing if the leader says so, otherwise late."""
        try:
            await (await self._context()).get_msg(self._stream, seq=position)
        except NotFoundError:
            return damaged(self.path, position, "is missing")
        except _SERVER_ERRORS as error:
            return self._failed("read", error)
        return self._failed("read", TimeoutError(f"no replica returned position {position} within {REQUEST_MS_MAX} ms"))

    async def _is_there(self, position: int, name: str) -> bool:
        """Whether the message at a position has this id."""
        with self._failing("read"):
            found = await (await self._context()).get_msg(self._stream, seq=position)
        return (found.headers or {}).get(_DIGEST) == name

    async def _taken(self, expected: Position, cause: Exception | None) -> PositionTaken:
        try:
            tail = await self.tail()
        except JournalFailed as error:
            raise error from cause
        return PositionTaken(f"the tail of {self.path} is at {tail}, not at {expected}", path=self.path, position=tail)

    @contextlib.contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except _SERVER_ERRORS as error:
            raise self._failed(what, error) from error

    def _failed(self, what: str, error: Exception) -> JournalFailed:
        reason = self._connection.refusal or _reason(error)
        return JournalFailed(f"cannot {what} {self.path}: {reason}", path=self.path)


def _digest_of(headers: dict[str, str], position: int, path: str) -> bytes:
    try:
        return bytes.fromhex(headers[_DIGEST])
    except (KeyError, ValueError) as error:
        raise damaged(path, position, "is not a Weft batch") from error


def _parent_of(row: StoredBatch) -> bytes:
    """The parent that a batch names, if the batch before it is no longer stored."""
    try:
        return unseal(row.body, Position(row.position), Digest(row.digest)).batch.parent
    except JournalDamaged:
        return NO_DIGEST


def _reason(error: Exception) -> str:
    return str(error) or type(error).__name__
