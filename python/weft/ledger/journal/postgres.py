"""A journal in PostgreSQL: one row per batch, one statement per append.

The append statement moves the recorded tail from the expected position to the next, and inserts the batch. If the tail
is elsewhere, it changes nothing and returns no row. The tail's row is locked during the statement, so a second writer
waits and is then refused. A sequence would not work, because its order is not the order of commits, and a reader could
skip a row that is not visible yet.

If the answer is lost, the statement took effect completely or not at all. The append is repeated within its deadline,
so that a restarting server causes a delay instead of a failure. Either it succeeds, or the digest at that position
shows whether the first attempt did. After the deadline, reading the tail shows it. If the first attempt commits even
later, it takes the position that the next append expects, and that append is refused. Such a batch is returned only
when the synchronous standbys have it (`weft.ledger.journal.postgres_standbys`).

`synchronous_commit` is turned on for the session, whatever the server's default is, and a server with `fsync` off is
refused. Followers are woken by a notification that is sent with the commit. The pulse is a row in an unlogged table. A
crash of the server clears it, which costs a follower one lease of waiting.

Every operation has a deadline, in case the server does not answer. A connection that reached its deadline is terminated
instead of returned to the pool, because the client would wait for the server to cancel the request. If the server
closes a connection before it answers, the request is repeated over a new one. All requests except `begin` may be
repeated.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import asyncpg

from weft.ledger.journal.batch_verification import StoredBatch, damaged, not_empty, too_large, trimmed, verify_run
from weft.ledger.journal.interface import (
    BATCH_BYTES_MAX,
    JOURNAL_APPEND_MS_MAX,
    JOURNAL_CONNECT_MS_MAX,
    JOURNAL_READ_BYTES_MAX,
)
from weft.ledger.journal.postgres_hosts import PostgresHosts
from weft.ledger.journal.postgres_standbys import CancelledWaits, Unconfirmed
from weft.model.batch import SealedBatch
from weft.model.constants import CONNECT_MS_MAX, REQUEST_MS_MAX
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.errors import Closed, JournalDamaged, JournalFailed, Misconfigured, PositionTaken
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS "{name}".batches (
    position bigint PRIMARY KEY, parent bytea NOT NULL, digest bytea NOT NULL, body bytea NOT NULL
);
CREATE TABLE IF NOT EXISTS "{name}".tail (
    only_row integer PRIMARY KEY CHECK (only_row = 0),
    first bigint NOT NULL, position bigint NOT NULL, digest bytea NOT NULL
) WITH (fillfactor = 10);
INSERT INTO "{name}".tail VALUES (0, 1, 0, decode(repeat('00', 32), 'hex')) ON CONFLICT DO NOTHING;
CREATE UNLOGGED TABLE IF NOT EXISTS "{name}".pulse (
    only_row integer PRIMARY KEY CHECK (only_row = 0), sign bytea NOT NULL
) WITH (fillfactor = 10);
CREATE TABLE IF NOT EXISTS "{name}".note (
    only_row integer PRIMARY KEY CHECK (only_row = 0), content bytea NOT NULL
) WITH (fillfactor = 10);
"""
_APPEND: Final = """
WITH moved AS (UPDATE "{name}".tail SET position = $2, digest = $4 WHERE position = $1 RETURNING position)
INSERT INTO "{name}".batches SELECT $2, $3, $4, $5 FROM moved
RETURNING pg_notify('{name}_journal', position::text)
"""
"""Returns no row if the tail is elsewhere. A second writer waits for the lock and then finds that the tail has
moved.
"""
_PROBE: Final = """
UPDATE "{name}".tail SET position = position;
INSERT INTO "{name}".batches VALUES (0, '', '', '');
DELETE FROM "{name}".batches WHERE position = 0
"""
"""One transaction that needs what an append needs: its privileges, its locks, and the synchronous standbys."""
_READ: Final = """
SELECT tail.first, tail.position, tail.digest, (SELECT digest FROM "{name}".batches WHERE position = $1),
    found.position, found.parent, found.digest, found.body
FROM "{name}".tail AS tail LEFT JOIN (
    SELECT position, parent, digest, body,
        sum(octet_length(body)) OVER (ORDER BY position) - octet_length(body) AS bytes_before
    FROM "{name}".batches WHERE position > $1 AND position <= $2
) AS found ON found.bytes_before < $3
ORDER BY found.position
"""
"""One statement, so that the tail and the batches are consistent; limited by the size of one answer."""
_TRIM: Final = """
DELETE FROM "{name}".batches WHERE position < (SELECT first FROM "{name}".tail) AND position <= $1 + (
    SELECT min(position) FROM "{name}".batches
)
"""
_TRIM_AT_ONCE: Final = 10_000
"""Batches deleted by one statement, which has a deadline."""
_RIGHTS: Final = """
SELECT string_agg(wanted.place || ' (' || wanted.privilege || ')', ', ') FROM (VALUES
    ('batches', 'SELECT'), ('batches', 'INSERT'), ('batches', 'DELETE'), ('tail', 'SELECT'), ('tail', 'UPDATE'),
    ('pulse', 'SELECT'), ('pulse', 'INSERT'), ('pulse', 'UPDATE'),
    ('note', 'SELECT'), ('note', 'INSERT'), ('note', 'UPDATE')
) AS wanted (place, privilege)
WHERE NOT has_table_privilege(format('"{name}".%I', wanted.place), wanted.privilege)
"""
_PREPARING: Final = 0x77656674
"""The advisory lock for creating the schema (the letters weft), because two coordinators may start at the same
moment.
"""
_POOL_MAX: Final = 3
_SESSION: Final = {
    "application_name": "weft",
    "jit": "off",
    # A server does not notice that a client has given up waiting for a lock, so abandoned sessions would pile up.
    "lock_timeout": "3s",
    "synchronous_commit": "on",
    # The only sign of a cancelled wait for the standbys is a warning.
    "client_min_messages": "warning",
    # With stricter isolation the second of two appends would fail with an error instead of finding the position taken.
    "default_transaction_isolation": "read committed",
}
_ENDED_BEFORE: Final = asyncpg.InternalClientError
"""The client's error for a connection that the server has closed, before anything was sent."""
_GONE: Final = (
    asyncpg.PostgresConnectionError,
    asyncpg.CannotConnectNowError,
    asyncpg.AdminShutdownError,
    asyncpg.CrashShutdownError,
    _ENDED_BEFORE,
    OSError,
)
"""Errors while a server stops, is unavailable, or starts."""
_LOST: Final = (*_GONE, asyncpg.InterfaceError)
"""Errors of a request whose connection the server has closed, at any moment."""
_PAUSE_S: Final = 0.05
"""Pause between attempts while a server is starting."""
_SERVER_ERRORS: Final = (asyncpg.PostgresError, asyncpg.InterfaceError, _ENDED_BEFORE, OSError, TimeoutError)


class PostgresJournal:
    """A journal in the schema `location.name`, which `open` creates if it is missing."""

    batch_bytes_max = BATCH_BYTES_MAX

    def __init__(self, location: JournalLocation, hosts: PostgresHosts, pool: Any) -> None:
        self.path = location.shown
        self._name = location.name
        self._schema = f'"{location.name}"'
        self._hosts = hosts
        self._pool = pool
        self._listener: Any = None
        self._writer: Any = None
        self._append: Any = None
        self._appending = asyncio.Lock()
        self._cancelled, self._unconfirmed = CancelledWaits(), Unconfirmed()
        self._notified = asyncio.Event()
        self._notified_position = 0
        self._closed = False
        self.warnings: list[str] = []
        """What an operator should know about the server's settings."""

    @classmethod
    async def open(cls, location: JournalLocation) -> "PostgresJournal":
        """Connect. Raises `JournalFailed` when no server answers, `Misconfigured` when the server does not sync."""
        hosts = PostgresHosts(location.servers)
        try:
            async with asyncio.timeout(JOURNAL_CONNECT_MS_MAX / 1_000):
                pool = await asyncpg.create_pool(
                    connect=hosts.connect,
                    # The pool keeps no idle minimum, because the client would log every attempt to restore it, even
                    # without a server.
                    min_size=0,
                    max_size=_POOL_MAX,
                    max_inactive_connection_lifetime=0,
                    reset=_keep_session,
                    session=_SESSION,
                )
        except (*_SERVER_ERRORS, ValueError) as error:
            raise JournalFailed(f"cannot reach {location.shown}: {_reason(error)}", path=location.shown) from error
        journal = cls(location, hosts, pool)
        try:
            await journal._prepare()
        except BaseException:
            await journal.close()
            raise
        return journal

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch after `expected_position`; the server has synced it when this returns."""
        if len(sealed.body) > self.batch_bytes_max:
            raise too_large(self.path, len(sealed.body), self.batch_bytes_max)
        batch = sealed.batch
        row = (expected_position, batch.position, batch.parent, sealed.digest, sealed.body)
        gone: Exception | None = None
        cancelled_before = self._cancelled.count
        # Not through `_ask`, which would make an append five percent slower.
        try:
            async with asyncio.timeout(JOURNAL_APPEND_MS_MAX / 1_000), self._appending:
                while True:
                    if self._closed:
                        raise Closed("the journal is closed")
                    try:
                        if self._writer is None or self._writer.is_closed():
                            await self._open_writer()
                        kept = await self._append.fetchrow(*row)
                        break
                    except _GONE as error:
                        # With the same expected position it takes effect only once, however often it is sent.
                        gone = error
                        self._unconfirmed.add(batch.position)
                        self._close_writer()
                        await asyncio.sleep(_PAUSE_S)
        except _SERVER_ERRORS as error:
            # The server may still carry out the request, and this connection cannot show whether it does.
            self._unconfirmed.add(batch.position)
            self._close_writer()
            cause = gone if gone is not None and isinstance(error, TimeoutError) else error
            raise JournalFailed(f"cannot append to {self.path}: {_reason(cause)}", path=self.path) from cause
        if kept is None and not (gone is not None and await self._is_there(batch.position, sealed.digest)):
            tail = await self.tail()
            raise PositionTaken(
                f"the tail of {self.path} is at {tail}, not at {expected_position}", path=self.path, position=tail
            )
        if kept is not None and self._cancelled.count == cancelled_before:
            self._unconfirmed.confirm(batch.position)
        else:
            self._unconfirmed.add(batch.position)
            await self._await_standbys(batch.position)

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        question = _READ.format(name=self._name)
        found = await self._ask(
            "read", lambda server: server.fetch(question, after, after + count_max, JOURNAL_READ_BYTES_MAX)
        )
        if not found:
            raise self._tail_missing(after + 1)
        first, tail, tail_digest, digest_before = found[0][:4]
        if after + 1 < first:
            raise trimmed(self.path, after + 1, first)
        if tail < after:
            raise damaged(self.path, tail + 1, "is missing")
        rows = [StoredBatch(*row[4:]) for row in found if row[4] is not None]
        parent: Digest | None = NO_DIGEST
        if after > 0:
            # The batch before may be trimmed but still present. If it is, the first batch read must name it as its
            # parent.
            if digest_before is None and after >= first:
                raise damaged(self.path, after, "is missing")
            parent = None if digest_before is None else Digest(digest_before)
        run = verify_run(rows, after, parent, self.path)
        reached = after + len(run)
        if reached < tail and (not run or (len(run) < count_max and not _is_full(run))):
            raise damaged(self.path, reached + 1, "is missing")
        if run and reached == tail and run[-1].digest != tail_digest:
            raise damaged(self.path, reached, "is not the last one that the journal recorded")
        if run and self._unconfirmed.includes_any_until(Position(reached)):
            await self._await_standbys(Position(reached))
        return run

    async def probe(self) -> None:
        """Commit a transaction that changes nothing."""
        await self._commit_nothing("write to")

    async def oldest(self) -> Position:
        """The position of the oldest batch."""
        first, tail = await self._bounds()
        return Position(first if first <= tail else 0)

    async def tail(self) -> Position:
        """The position of the last batch."""
        return (await self._bounds())[1]

    async def wait(self, after: Position, ms_max: int) -> None:
        if self._notified_position > after:
            # Used only once: otherwise a wrong notification would end every later wait at once.
            self._notified_position = 0
            return
        self._notified.clear()
        if self._listener is None or self._listener.is_closed():
            with contextlib.suppress(*_SERVER_ERRORS, JournalFailed):
                await self._listen()
                # A batch that was appended before this process listened is not announced again.
                if await self.tail() > after:
                    return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ms_max / 1_000):
                await self._notified.wait()

    async def trim(self, before: Position) -> None:
        """Delete every batch before a position."""
        noted = f"UPDATE {self._schema}.tail SET first = least($1, position) WHERE first < least($1, position)"  # noqa: S608
        await self._ask("trim", lambda server: server.execute(noted, before))
        # Readers no longer start here, so the batches can be deleted in parts, and the rest at the next trim.
        gone = "DELETE 1"
        while gone != "DELETE 0":
            gone = await self._ask("trim", lambda server: server.execute(_TRIM.format(name=self._name), _TRIM_AT_ONCE))

    async def begin(self, after: Position, digest: Digest) -> None:
        """Make an empty journal start after a position."""
        begin = (
            f"UPDATE {self._schema}.tail SET first = $1 + 1, position = $1, digest = $2 "  # noqa: S608
            "WHERE position = 0 RETURNING position"
        )
        begun = await self._ask("begin", lambda server: server.fetchval(begin, after, digest), is_repeatable=False)
        if begun is None:
            raise not_empty(self.path, await self.tail())

    async def pulse(self, sign: bytes) -> None:
        """Store the writer's heartbeat."""
        await self._put_row("pulse", "sign", sign)

    async def last_pulse(self) -> bytes:
        return await self._get_row("pulse", "sign")

    async def note(self, text: bytes) -> None:
        await self._put_row("note", "content", text)

    async def last_note(self) -> bytes:
        return await self._get_row("note", "content")

    async def close(self) -> None:
        """Close the connections at once; open requests fail."""
        self._closed = True
        for own in (self._listener, self._writer):
            if own is not None:
                own.terminate()
        self._pool.terminate()

    async def _await_standbys(self, position: Position) -> None:
        """Return when the synchronous standbys have the batches up to a position that was seen in the log."""
        await self._commit_nothing("confirm the last batch with the synchronous standbys of")
        self._unconfirmed.confirm(position)

    async def _commit_nothing(self, what: str) -> None:
        cancelled = CancelledWaits()

        async def commit(server: Any) -> None:
            server.add_log_listener(cancelled)
            try:
                await server.execute(_PROBE.format(name=self._name))
            finally:
                with contextlib.suppress(asyncpg.InterfaceError):
                    server.remove_log_listener(cancelled)

        await self._ask(what, commit)
        if cancelled.count:
            raise JournalFailed(
                f"cannot {what} {self.path}: the wait for a standby was cancelled; check synchronous_standby_names",
                path=self.path,
            )

    async def _put_row(self, table: str, column: str, content: bytes) -> None:
        """Replace the only row of a table."""
        put = f"INSERT INTO {self._schema}.{table} VALUES (0, $1) ON CONFLICT (only_row) DO UPDATE SET {column} = $1"  # noqa: S608
        await self._ask(f"write a {table} to", lambda server: server.execute(put, content))

    async def _get_row(self, table: str, column: str) -> bytes:
        get = f"SELECT {column} FROM {self._schema}.{table}"  # noqa: S608
        return await self._ask(f"read a {table} from", lambda server: server.fetchval(get)) or b""

    async def _prepare(self) -> None:
        fsync = await self._reach()
        if fsync != "on":
            raise Misconfigured(
                f"the PostgreSQL server at {self.path} runs with fsync = {fsync} and loses acknowledged writes when "
                "power fails; turn it on",
                variable="WEFT_JOURNAL",
            )
        try:
            await self._hosts.check_sessions()
        except _SERVER_ERRORS as error:
            raise JournalFailed(f"cannot reach {self.path}: {_reason(error)}", path=self.path) from error
        await self._check_standbys()
        missing = await self._ask("prepare", self._make_schema)
        if missing is not None:
            raise Misconfigured(
                f"the user of {self.path} lacks privileges that a journal needs: {missing}; create a schema for it "
                f"with CREATE SCHEMA {self._schema} AUTHORIZATION followed by the user's name",
                variable="WEFT_JOURNAL",
            )
        try:
            # Prepared now instead of at the first append, because it takes as long as some forty batches.
            async with asyncio.timeout(REQUEST_MS_MAX / 1_000):
                await self._open_writer()
        except _SERVER_ERRORS as error:
            raise JournalFailed(f"cannot prepare {self.path}: {_reason(error)}", path=self.path) from error

    async def _check_standbys(self) -> None:
        """Warn if a standby could be promoted without the last batches."""
        question = "SELECT current_setting('synchronous_standby_names'), (SELECT count(*) FROM pg_stat_replication)"
        names, standby_count = await self._ask("ask", lambda server: server.fetchrow(question))
        if standby_count and not names:
            self.warnings.append(
                f"the server has {standby_count} standbys, and synchronous_standby_names is empty: a standby that is "
                "promoted may lack acknowledged batches. Set it, or Weft will refuse the promoted server"
            )

    async def _reach(self) -> str:
        """The server's `fsync` setting. Waits for a server that is starting: a machine may start both at once."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + JOURNAL_CONNECT_MS_MAX / 1_000
        while True:
            left_ms = max(1, int((deadline_s - loop.time()) * 1_000))
            try:
                return str(await self._ask("reach", lambda server: server.fetchval("SHOW fsync"), left_ms))
            except JournalFailed as error:
                may_pass = isinstance(error.__cause__, _GONE) and not isinstance(error.__cause__, ssl.CertificateError)
                if not may_pass or loop.time() + _PAUSE_S >= deadline_s:
                    raise
            await asyncio.sleep(_PAUSE_S)

    async def _make_schema(self, server: Any) -> str | None:
        """Create missing tables. Returns the missing privileges, None when the journal can be used."""
        try:
            async with server.transaction():
                await server.execute("SELECT pg_advisory_xact_lock($1)", _PREPARING)
                if not await server.fetchval("SELECT to_regclass($1) IS NOT NULL", f"{self._schema}.note"):
                    # The role may be allowed to use a schema without being allowed to create one.
                    if not await server.fetchval("SELECT to_regnamespace($1) IS NOT NULL", self._schema):
                        await server.execute(f"CREATE SCHEMA {self._schema}")
                    await server.execute(_SCHEMA.format(name=self._name))
            missing: str | None = await server.fetchval(_RIGHTS.format(name=self._name))
        except asyncpg.InsufficientPrivilegeError as error:
            return str(error)
        return missing

    async def _bounds(self) -> tuple[Position, Position]:
        """The first and the last position. In an empty journal the first is greater than the last."""
        bounds = f"SELECT first, position FROM {self._schema}.tail"  # noqa: S608
        noted = await self._ask("read", lambda server: server.fetchrow(bounds))
        if noted is None:
            raise self._tail_missing(1)
        return Position(noted[0]), Position(noted[1])

    def _tail_missing(self, position: int) -> JournalDamaged:
        return JournalDamaged(
            f"{self.path} has lost its record of where the log ends, in {self._schema}.tail; restore it from a "
            "backup, or run weft ledger rebuild into another schema",
            path=self.path,
            position=position,
        )

    async def _listen(self) -> None:
        """Listen for commits on a separate connection. If it breaks, the next wait opens a new one."""
        async with asyncio.timeout(CONNECT_MS_MAX / 1_000):
            listener = await self._hosts.connect(server_settings={"application_name": "weft listener"})
            try:
                await listener.add_listener(f"{self._name}_journal", self._on_notification)
            except BaseException:
                listener.terminate()
                raise
        self._listener = listener

    def _on_notification(self, _connection: object, _pid: int, _channel: str, payload: object) -> None:
        text = str(payload)
        if text.isascii() and text.isdigit():
            self._notified_position = max(self._notified_position, int(text))
        self._notified.set()

    async def _open_writer(self) -> None:
        """Open the connection for appends and prepare the statement on it."""
        self._writer = await self._hosts.connect(session=_SESSION)
        self._writer.add_log_listener(self._cancelled)
        self._append = await self._writer.prepare(_APPEND.format(name=self._name))
        # Preparing ends without a Sync message, so its transaction and its table locks last until the next request.
        await self._writer.execute("SELECT")

    def _close_writer(self) -> None:
        if self._writer is not None:
            self._writer.terminate()
            self._writer = None

    async def _is_there(self, position: Position, digest: Digest) -> bool:
        """Whether the batch at a position has this digest."""
        kept = f"SELECT digest FROM {self._schema}.batches WHERE position = $1"  # noqa: S608
        return bool(await self._ask("read", lambda server: server.fetchval(kept, position)) == digest)

    async def _ask[T](
        self,
        what: str,
        question: Callable[[Any], Awaitable[T]],
        ms_max: int | None = None,
        *,
        is_repeatable: bool = True,
    ) -> T:
        """Send a request with a deadline. Errors of the server become `JournalFailed`.

        `is_repeatable` means that the request gives the same answer if it already took effect and only the answer was
        lost.
        """
        if self._closed:
            raise Closed("the journal is closed")
        try:
            async with asyncio.timeout((ms_max or REQUEST_MS_MAX) / 1_000):
                # Each attempt removes one closed connection, and the pool has at most this many.
                for _ in range(_POOL_MAX):
                    with contextlib.suppress(*(_LOST if is_repeatable else (_ENDED_BEFORE,))):
                        return await self._ask_once(question)
                return await self._ask_once(question)
        except _SERVER_ERRORS as error:
            raise JournalFailed(f"cannot {what} {self.path}: {_reason(error)}", path=self.path) from error

    async def _ask_once[T](self, question: Callable[[Any], Awaitable[T]]) -> T:
        connection = await self._pool.acquire()
        try:
            return await question(connection)
        except asyncpg.ReadOnlySQLTransactionError:
            # The next connection looks for the primary again.
            connection.terminate()
            raise
        except asyncpg.PostgresError:
            raise
        except BaseException:
            # The server may still be working or be gone; returning the connection to the pool would wait for either.
            with contextlib.suppress(asyncpg.InterfaceError):
                # The pool has already dropped a closed connection.
                connection.terminate()
            raise
        finally:
            await self._pool.release(connection)


def _is_full(run: Sequence[SealedBatch]) -> bool:
    """Whether these batches reach the size limit of one answer."""
    return sum(len(sealed.body) for sealed in run) >= JOURNAL_READ_BYTES_MAX


async def _keep_session(_connection: object) -> None:
    """Do nothing: sessions are never changed, and resetting one costs a round trip for every append."""


def _reason(error: BaseException) -> str:
    return str(error) or type(error).__name__
