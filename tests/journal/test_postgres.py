"""The PostgreSQL journal: restarts, lost connections, servers with unsafe settings, and damaged tables."""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import asyncpg
import msgspec
import pytest

from harness.core import CoreHarness, register_node
from harness.journal_servers import PostgresServer
from harness.ports import free_port
from weft.ledger.journal.postgres import PostgresJournal
from weft.model.errors import JournalDamaged, JournalFailed, Misconfigured, PositionTaken
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.runtime.closing import closing

# Calls with a deadline of one second must end by then, even on a busy machine.
BUSY_S = 10.0

CORE = CoreHarness.with_cluster()
for number in range(10):
    CORE.execute(register_node(str(number)))
LOG = CORE.log
ELSEWHERE = CoreHarness.with_cluster()
ELSEWHERE.execute(register_node("another"))
ANOTHER = ELSEWHERE.log[2]
"""What another writer might append after the first two of them."""


def use(location: Any, scenario: Callable[[PostgresJournal], Awaitable[None]]) -> None:
    async def main() -> None:
        async with closing(await PostgresJournal.open(location)) as journal:
            await scenario(journal)

    asyncio.run(main())


async def append_all(journal: PostgresJournal, first: int = 0, last: int = len(LOG)) -> None:
    for index in range(first, last):
        await journal.append(LOG[index], Position(index))


def children_of(pid: int) -> list[int]:
    listed = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    return [int(child) for child in listed.split()]


async def execute(server: PostgresServer, *statements: str) -> None:
    connection = await asyncpg.connect(server.url)
    for statement in statements:
        await connection.execute(statement)
    await connection.close()


async def end_connections(server: PostgresServer) -> None:
    """Make the server end every journal's connections, and wait until it has."""
    await execute(
        server, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = 'weft'"
    )


@contextlib.asynccontextmanager
async def slow_to_close(server: PostgresServer) -> AsyncIterator[int]:
    """A proxy of the server that keeps connections open after the server has ended them."""
    tasks: set[asyncio.Task[None]] = set()

    async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        try:
            while some := await source.read(1 << 16):
                target.write(some)
            await asyncio.get_running_loop().create_future()
        finally:
            target.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)
        tasks.update(map(asyncio.ensure_future, (forward(reader, to_server), forward(from_server, writer))))

    relay = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield relay.sockets[0].getsockname()[1]
    finally:
        relay.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_broken_connection_is_replaced(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("broken"))) as journal:
        await append_all(journal, last=4)
        await end_connections(postgres_server)
        await append_all(journal, first=4, last=5)
        assert list(await journal.read(Position(0), 10)) == LOG[:5]
        waiting = asyncio.ensure_future(journal.wait(Position(5), 10_000))
        await asyncio.sleep(0.1)
        await append_all(journal, first=5, last=6)
        await asyncio.wait_for(waiting, 5)


async def test_connection_ended_while_idle_is_replaced(postgres_server: PostgresServer) -> None:
    async with slow_to_close(postgres_server) as port:
        location = postgres_server.location("ended")
        behind = location.servers[0].replace(f":{postgres_server.port}/", f":{port}/")
        journal = await PostgresJournal.open(msgspec.structs.replace(location, servers=(behind,)))
        await append_all(journal, last=4)
        await asyncio.gather(*(journal.tail() for _ in range(3)))
        await end_connections(postgres_server)

        await append_all(journal, first=4, last=5)
        assert await journal.tail() == 5
        assert list(await journal.read(Position(0), 10)) == LOG[:5]
        await journal.close()


async def test_interrupted_read_is_repeated(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("reads"))) as journal:
        await append_all(journal, last=3)
        ended = False

        async def end_then_ask(server: Any) -> Any:
            nonlocal ended
            if not ended:
                ended = True
                await end_connections(postgres_server)
            return await server.fetchval("SELECT position FROM reads.tail")

        assert await journal._ask("read", end_then_ask) == 3


async def test_silent_host_leaves_time_for_next_one(
    postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres_hosts.CONNECT_MS_MAX", 200)

    async def stay_silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async with await asyncio.start_server(stay_silent, "127.0.0.1", 0) as silent:
        port, location = silent.sockets[0].getsockname()[1], postgres_server.location("second")
        silent_url = location.servers[0].replace(f":{postgres_server.port}/", f":{port}/")
        journal = await PostgresJournal.open(msgspec.structs.replace(location, servers=(silent_url, *location.servers)))
        await append_all(journal, last=2)
        assert await journal.tail() == 2
        await journal.close()


async def test_append_waits_for_restarting_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_APPEND_MS_MAX", 60_000)
    with PostgresServer() as server:
        async with closing(await PostgresJournal.open(server.location("restarted"))) as journal:
            await append_all(journal, last=2)
            server.stop()
            appending = asyncio.ensure_future(append_all(journal, first=2, last=3))
            await asyncio.to_thread(server.start)
            await appending
            assert list(await journal.read(Position(0), 10)) == LOG[:3]


async def test_journal_waits_for_starting_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_CONNECT_MS_MAX", 60_000)
    with PostgresServer() as server:
        server.stop()
        opening = asyncio.ensure_future(PostgresJournal.open(server.location("early")))
        await asyncio.to_thread(server.start)
        journal = await opening
        await append_all(journal, last=1)
        await journal.close()


def test_unreachable_server_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_CONNECT_MS_MAX", 300)
    port = free_port()
    location = JournalLocation(
        kind=JournalKind.POSTGRES, servers=(f"postgresql://weft@127.0.0.1:{port}/postgres",), shown=f"127.0.0.1:{port}"
    )
    with pytest.raises(JournalFailed, match=str(port)):
        use(location, append_all)


def lose_one_answer(journal: PostgresJournal, then: Callable[..., Awaitable[None]]) -> None:
    """Lose the appending connection once, after `then` was called with the request."""

    class LostConnection:
        async def fetchrow(self, *row: Any) -> None:
            await then(*row)
            raise asyncpg.ConnectionDoesNotExistError("lost")

    journal._append = LostConnection()


async def test_append_with_lost_answer_is_not_repeated(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("lost"))) as journal:
        await append_all(journal, last=1)
        lose_one_answer(journal, journal._append.fetchrow)
        await append_all(journal, first=1, last=2)
        assert list(await journal.read(Position(0), 10)) == LOG[:2]


async def test_lost_append_differs_from_other_writers_batch(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("replaced"))) as journal:
        other = await PostgresJournal.open(postgres_server.location("replaced"))
        await append_all(journal, last=2)
        lose_one_answer(journal, lambda *_: other.append(ANOTHER, Position(2)))
        with pytest.raises(PositionTaken):
            await journal.append(LOG[2], Position(2))
        assert list(await journal.read(Position(0), 10)) == [*LOG[:2], ANOTHER]
        await other.close()


async def test_stopped_server_does_not_delay_past_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres.REQUEST_MS_MAX", 1_000)
    monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_APPEND_MS_MAX", 1_000)
    with PostgresServer() as server:
        async with closing(await PostgresJournal.open(server.location("frozen"))) as journal:
            await append_all(journal, last=2)
            await journal.pulse(b"alive")
            processes = [server.child.pid, *children_of(server.child.pid)]
            for pid in processes:
                os.kill(pid, signal.SIGSTOP)
            loop = asyncio.get_running_loop()
            try:
                # The first call uses an open connection, the others must open one.
                for verb in (
                    journal.tail,
                    lambda: journal.read(Position(0), 10),
                    lambda: journal.trim(Position(2)),
                    lambda: journal.pulse(b""),
                    journal.last_note,
                    lambda: journal.append(LOG[2], Position(2)),
                ):
                    began_s = loop.time()
                    with pytest.raises(JournalFailed):
                        await verb()
                    assert loop.time() - began_s < BUSY_S, "the call exceeded its deadline"
            finally:
                for pid in processes:
                    os.kill(pid, signal.SIGCONT)
            async with asyncio.timeout(20):
                while True:
                    try:
                        # The append that timed out may still be executed, or never.
                        tail = await journal.tail()
                        await append_all(journal, first=tail, last=5)
                        break
                    except JournalFailed, PositionTaken:
                        await asyncio.sleep(0.05)
            assert list(await journal.read(Position(0), 10)) == LOG[:5]


async def test_timed_out_request_gives_up_its_connection(
    postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("slow"))) as journal:
        await append_all(journal, last=3)
        monkeypatch.setattr("weft.ledger.journal.postgres.REQUEST_MS_MAX", 300)
        connection = await asyncpg.connect(postgres_server.url)
        holding = connection.transaction()
        await holding.start()
        await connection.execute("LOCK TABLE slow.tail IN ACCESS EXCLUSIVE MODE")
        # More requests than the pool has connections.
        outcomes = await asyncio.gather(*(journal.tail() for _ in range(6)), return_exceptions=True)
        assert {type(outcome) for outcome in outcomes} == {JournalFailed}
        await holding.rollback()
        await connection.close()
        assert await journal.tail() == 3


async def test_first_wait_finds_batch_from_before_it_listened(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("late"))) as journal:
        await append_all(journal, last=2)
        await asyncio.wait_for(journal.wait(Position(1), 60_000), BUSY_S)


async def test_follower_reconnects_its_listener(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("deaf"))) as journal:
        await append_all(journal, last=1)
        await journal.wait(Position(1), 10)
        await execute(
            postgres_server,
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'weft listener'",
        )
        await journal.wait(Position(1), 50)
        waiting = asyncio.ensure_future(journal.wait(Position(1), 10_000))
        await asyncio.sleep(0.3)
        await append_all(journal, first=1, last=2)
        await asyncio.wait_for(waiting, 5)


@pytest.mark.parametrize("payload", ["999999", "a letter to a friend"])
async def test_wrong_hint_wakes_follower_once(postgres_server: PostgresServer, payload: str) -> None:
    name = f"rumour{len(payload)}"
    async with closing(await PostgresJournal.open(postgres_server.location(name))) as journal:
        await append_all(journal, last=1)
        await journal.wait(Position(1), 10)
        waiting = asyncio.ensure_future(journal.wait(Position(1), 5_000))
        await asyncio.sleep(0.05)
        await execute(postgres_server, f"SELECT pg_notify('{name}_journal', '{payload}')")
        await asyncio.wait_for(waiting, 4)
        began_s = asyncio.get_running_loop().time()
        for _ in range(3):
            await journal.wait(Position(1), 100)
        assert asyncio.get_running_loop().time() - began_s > 0.15


async def test_read_is_limited_in_size(postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("wide"))) as journal:
        await append_all(journal, last=8)
        limit_bytes = sum(len(sealed.body) for sealed in LOG[:3]) - 1
        monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_READ_BYTES_MAX", limit_bytes)
        assert list(await journal.read(Position(0), 100)) == LOG[:3]
        monkeypatch.setattr("weft.ledger.journal.postgres.JOURNAL_READ_BYTES_MAX", 1)
        found: list[Any] = []
        while run := await journal.read(Position(len(found)), 100):
            assert len(run) == 1
            found += run
        assert found == LOG[:8]
        await execute(postgres_server, "DELETE FROM wide.batches WHERE position = 6")
        with pytest.raises(JournalDamaged) as damage:
            await journal.read(Position(5), 100)
        assert damage.value.position == 6


async def test_interrupted_trim_continues(postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres._TRIM_AT_ONCE", 2)
    async with closing(await PostgresJournal.open(postgres_server.location("parts"))) as journal:
        await append_all(journal, last=9)
        # The state after an interrupted trim: the tail says six, but the rows are still there.
        await execute(postgres_server, "UPDATE parts.tail SET first = 6")
        assert (await journal.oldest(), list(await journal.read(Position(5), 10))) == (6, LOG[5:9])
        await journal.trim(Position(6))
        connection = await asyncpg.connect(postgres_server.url)
        assert await connection.fetchval("SELECT min(position) FROM parts.batches") == 6
        await connection.close()
        assert list(await journal.read(Position(5), 10)) == LOG[5:9]


async def test_two_writers_conflict_at_any_isolation_level(postgres_server: PostgresServer) -> None:
    location = postgres_server.location("strict")
    await execute(postgres_server, "ALTER ROLE weft SET default_transaction_isolation = 'serializable'")
    try:
        journals = [await PostgresJournal.open(location) for _ in range(2)]
    finally:
        await execute(postgres_server, "ALTER ROLE weft RESET default_transaction_isolation")
    for index in range(5):
        outcomes = await asyncio.gather(
            *(journal.append(LOG[index], Position(index)) for journal in journals), return_exceptions=True
        )
        assert sorted(type(one).__name__ for one in outcomes) == ["NoneType", "PositionTaken"]
    for journal in journals:
        await journal.close()


async def test_missing_tail_record_is_damage(postgres_server: PostgresServer) -> None:
    async with closing(await PostgresJournal.open(postgres_server.location("noteless"))) as journal:
        await append_all(journal, last=2)
        await execute(postgres_server, "DELETE FROM noteless.tail")
        for verb in (
            journal.tail,
            journal.oldest,
            lambda: journal.read(Position(0), 10),
            lambda: journal.append(LOG[2], Position(2)),
        ):
            with pytest.raises(JournalDamaged, match="record of where the log ends"):
                await verb()


def without_rights(location: Any) -> Any:
    url = location.servers[0].replace("weft@", "poor@")
    return type(location)(kind=location.kind, servers=(url,), name=location.name, shown=location.shown)


def test_missing_permissions_are_reported(postgres_server: PostgresServer) -> None:
    location = postgres_server.location("rights")
    use(location, lambda journal: append_all(journal, last=1))

    async def grant(*statements: str) -> None:
        await execute(postgres_server, *statements)

    asyncio.run(grant("DROP ROLE IF EXISTS poor", "CREATE ROLE poor LOGIN"))
    with pytest.raises(Misconfigured, match=r"CREATE SCHEMA .* AUTHORIZATION"):
        use(without_rights(postgres_server.location("nowhere")), append_all)
    with pytest.raises(Misconfigured, match="rights"):
        use(without_rights(location), append_all)
    # The user could read, so the coordinator would start, but every write would fail.
    asyncio.run(
        grant("GRANT USAGE ON SCHEMA rights TO poor", "GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA rights TO poor")
    )
    with pytest.raises(Misconfigured, match=r"batches \(DELETE\), tail \(UPDATE\)"):
        use(without_rights(location), append_all)
    asyncio.run(grant("CREATE SCHEMA given AUTHORIZATION poor"))
    use(without_rights(postgres_server.location("given")), append_all)


async def test_coordinators_can_create_schema_at_once(postgres_server: PostgresServer) -> None:
    location = postgres_server.location("together")
    journals = await asyncio.gather(*(PostgresJournal.open(location) for _ in range(4)))
    await append_all(journals[0], last=2)
    assert list(await journals[1].read(Position(0), 10)) == LOG[:2]
    for journal in journals:
        await journal.close()


@pytest.mark.parametrize(
    ("harm", "position"),
    [
        ("UPDATE {}.batches SET body = set_byte(body, 10, get_byte(body, 10) # 1) WHERE position = 5", 5),
        ("UPDATE {}.batches SET digest = set_byte(digest, 0, get_byte(digest, 0) # 1) WHERE position = 7", 7),
        ("DELETE FROM {}.batches WHERE position = 4", 4),
        ("DELETE FROM {}.batches WHERE position > 8", 9),
        ("DELETE FROM {}.batches", 1),
    ],
)
async def test_damage_is_reported_by_position(postgres_server: PostgresServer, harm: str, position: int) -> None:
    name = f"harmed{abs(hash(harm))}"
    async with closing(await PostgresJournal.open(postgres_server.location(name))) as journal:
        await append_all(journal, last=10)
        await execute(postgres_server, harm.format(name))
        with pytest.raises(JournalDamaged) as damage:
            await journal.read(Position(0), 100)
        assert damage.value.position == position


def test_server_without_fsync_is_refused() -> None:
    with PostgresServer("fsync=off") as server, pytest.raises(Misconfigured, match="fsync"):
        use(server.location("hasty"), lambda journal: journal.close())


async def test_session_syncs_regardless_of_server_default() -> None:
    with PostgresServer("synchronous_commit=off") as server:
        async with closing(await PostgresJournal.open(server.location("default"))) as journal:
            assert await journal._ask("look", lambda server: server.fetchval("SHOW synchronous_commit")) == "on"
