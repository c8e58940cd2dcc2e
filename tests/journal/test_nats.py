"""The NATS journal: failures of servers, lost answers, and servers with unsafe settings."""

import asyncio
import gc
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from nats.js.api import ClusterInfo, DiscardPolicy, PersistMode, RetentionPolicy, StorageType, StreamConfig
from nats.js.errors import NotFoundError, ServiceUnavailableError

from harness.core import CoreHarness, register_node
from harness.journal_servers import NatsCluster, NatsServer
from weft.ledger.journal import nats_client as natsclient
from weft.ledger.journal.nats import NatsJournal
from weft.ledger.journal.nats_streams import StreamNames, wanted_streams
from weft.model.errors import JournalDamaged, JournalFailed, JournalTrimmed, Misconfigured, PositionTaken
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation, parse_journal
from weft.runtime.closing import closing

CORE = CoreHarness.with_cluster()
for number in range(30):
    CORE.execute(register_node(str(number)))
LOG = CORE.log
ELSEWHERE = CoreHarness.with_cluster()
ELSEWHERE.execute(register_node("another"))
ANOTHER = ELSEWHERE.log[2]
"""What another writer might append after the first two of them."""


def use(location: Any, scenario: Callable[[NatsJournal], Awaitable[None]]) -> None:
    async def main() -> None:
        async with closing(await NatsJournal.open(location)) as journal:
            await scenario(journal)

    asyncio.run(main())


async def do_nothing(_: NatsJournal) -> None:
    """Leave the journal as it is."""


async def append_patiently(journal: NatsJournal, index: int) -> None:
    """Append as the writer does: after an unknown outcome, append again unless the batch is there."""
    async with asyncio.timeout(60):
        while True:
            try:
                return await journal.append(LOG[index], Position(index))
            except PositionTaken:
                assert list(await journal.read(Position(index), 1)) == [LOG[index]]
                return None
            except JournalFailed:
                await asyncio.sleep(0.1)


async def test_killed_leader_loses_no_batch(nats_cluster: NatsCluster) -> None:
    async with closing(await NatsJournal.open(nats_cluster.location("log"))) as journal:
        for index in range(10):
            await append_patiently(journal, index)
        leader = (await journal._jetstream.stream_info(journal._stream)).cluster.leader
        next(server for server in nats_cluster.servers if server.name == leader).kill()
        for index in range(10, 30):
            await append_patiently(journal, index)
        assert await journal.tail() == 30
        assert list(await journal.read(Position(0), 100)) == LOG[:30]


async def test_append_with_lost_answer_is_not_repeated(nats_server: NatsServer, monkeypatch: Any) -> None:
    async with closing(await NatsJournal.open(nats_server.location("lost"))) as journal:
        await journal.append(LOG[0], Position(0))
        publish = journal._jetstream.publish
        sent = 0

        async def lose_first_answer(*arguments: Any, **named: Any) -> Any:
            nonlocal sent
            sent += 1
            answer = await publish(*arguments, **named)
            if sent == 1:
                raise TimeoutError
            return answer

        monkeypatch.setattr(journal._jetstream, "publish", lose_first_answer)
        await journal.append(LOG[1], Position(1))
        assert sent == 2
        assert await journal.tail() == 2
        assert list(await journal.read(Position(0), 10)) == LOG[:2]


async def test_lost_append_differs_from_other_writers_batch(nats_server: NatsServer, monkeypatch: Any) -> None:
    async with closing(await NatsJournal.open(nats_server.location("replaced"))) as journal:
        for index in range(2):
            await journal.append(LOG[index], Position(index))
        other = await NatsJournal.open(nats_server.location("replaced"))
        publish, sent = journal._jetstream.publish, 0

        async def lose_first_request(*arguments: Any, **named: Any) -> Any:
            nonlocal sent
            sent += 1
            if sent == 1:
                await other.append(ANOTHER, Position(2))
                raise TimeoutError
            return await publish(*arguments, **named)

        monkeypatch.setattr(journal._jetstream, "publish", lose_first_request)
        with pytest.raises(PositionTaken):
            await journal.append(LOG[2], Position(2))
        assert sent == 2
        assert list(await journal.read(Position(0), 10)) == [*LOG[:2], ANOTHER]
        await other.close()


def test_too_old_server_is_refused(nats_server: NatsServer, monkeypatch: Any) -> None:
    monkeypatch.setattr("weft.ledger.journal.nats_client._VERSION_MIN", (99, 0))
    with pytest.raises(Misconfigured, match="or newer"):
        use(nats_server.location("old"), do_nothing)


async def test_foreign_message_is_reported_by_position(nats_server: NatsServer) -> None:
    async with closing(await NatsJournal.open(nats_server.location("foreign"))) as journal:
        await journal.append(LOG[0], Position(0))
        await journal._jetstream.publish("foreign.log", b"a letter to a friend")
        with pytest.raises(JournalDamaged, match="not a Weft batch") as damage:
            await journal.read(Position(0), 10)
        assert damage.value.position == 2


def test_server_without_immediate_sync_is_refused(tmp_path: Path) -> None:
    with NatsServer(tmp_path, sync="2m") as server, pytest.raises(Misconfigured, match="sync_interval: always"):
        use(server.location("hasty"), lambda journal: journal.close())


def test_url_without_monitors_is_refused(nats_server: NatsServer) -> None:
    with pytest.raises(Misconfigured, match=r"sync_interval: always.*monitor=HOST:8222"):
        use(parse_journal(nats_server.url, "WEFT_JOURNAL"), lambda journal: journal.close())


def test_every_server_that_is_up_must_sync(nats_server: NatsServer, tmp_path: Path) -> None:
    location = nats_server.location("monitored")
    with NatsServer(tmp_path, sync="2m") as hasty:
        both = msgspec.structs.replace(location, monitors=(*location.monitors, *hasty.location("").monitors))
        with pytest.raises(Misconfigured, match=f"{hasty.monitor_port} acknowledges writes before fsync"):
            use(both, lambda journal: journal.close())
    use(both, lambda journal: journal.close())
    with pytest.raises(JournalFailed, match="cannot read JetStream's settings"):
        use(msgspec.structs.replace(location, monitors=both.monitors[1:]), lambda journal: journal.close())


def test_stream_that_expires_messages_is_refused(nats_server: NatsServer) -> None:
    async def make() -> None:
        journal = await NatsJournal.open(nats_server.location("other"))
        await journal._jetstream.add_stream(StreamConfig(name="FORGETS", subjects=["forgets.log"], max_age=60))
        await journal.close()

    asyncio.run(make())
    with pytest.raises(Misconfigured, match="max_age"):
        use(nats_server.location("forgets"), lambda journal: journal.close())


@pytest.mark.parametrize(
    ("name", "settings", "reason"),
    [
        # Each of these acknowledged three appends, and kept one or none.
        ("onlylast", {"max_msgs_per_subject": 1}, "max_msgs_per_subject"),
        ("unasked", {"retention": RetentionPolicy.INTEREST}, "interest"),
        ("worked", {"retention": RetentionPolicy.WORK_QUEUE}, "workqueue"),
        ("hasty", {"persist_mode": PersistMode.ASYNC}, "memory storage"),
        # These accept nothing, or cannot be read.
        ("small", {"max_msg_size": 100}, "max_msg_size"),
        ("mute", {"no_ack": True}, "does not acknowledge"),
        ("elsewhere", {"subjects": ["nowhere.log"]}, "elsewhere.log"),
        ("wide", {"subjects": ["wide.log", "wide.mail"]}, "wide.log"),
        ("closed", {"allow_direct": False}, "allow_direct"),
    ],
)
def test_unsafe_stream_is_refused(nats_server: NatsServer, name: str, settings: dict[str, Any], reason: str) -> None:
    async def make() -> None:
        journal = await NatsJournal.open(nats_server.location("maker"))
        wanted = {"subjects": [f"{name}.log"], "allow_direct": True, **settings}
        await journal._jetstream.add_stream(StreamConfig(name=name.upper(), **wanted))
        await journal.close()

    asyncio.run(make())
    with pytest.raises(Misconfigured, match=reason):
        use(nats_server.location(name), lambda journal: journal.close())


def test_stream_with_too_few_replicas_is_refused(nats_cluster: NatsCluster) -> None:
    location = nats_cluster.location("thin")
    use(type(location)(kind=location.kind, servers=location.servers, name="thin", shown=location.shown), do_nothing)
    with pytest.raises(Misconfigured, match="1 of 3 replicas"):
        use(location, do_nothing)


async def test_journal_reconnects_after_authorization_error(tmp_path: Path) -> None:
    with NatsServer(tmp_path) as server:
        open_to_all = server.config.read_text()

        def reload(text: str) -> None:
            server.config.write_text(text)
            server.child.send_signal(signal.SIGHUP)

        async with closing(await NatsJournal.open(server.location("back"))) as journal:
            await journal.append(LOG[0], Position(0))
            waiting = asyncio.ensure_future(journal.wait(Position(9), 10))
            await waiting
            # The server closes connections whose user it no longer accepts; then the client stays closed.
            reload(f"{open_to_all}\nauthorization {{ user: other, password: else }}\n")
            async with asyncio.timeout(10):
                while not journal._connection.is_closed:  # noqa: ASYNC110 — the client has no event for it.
                    await asyncio.sleep(0.02)
            with pytest.raises(JournalFailed):
                await journal.tail()
            reload(open_to_all)
            await append_patiently(journal, 1)
            await journal.pulse(b"alive")
            assert (await journal.tail(), await journal.last_pulse()) == (2, b"alive")
            waiting = asyncio.ensure_future(journal.wait(Position(2), 10_000))
            await asyncio.sleep(0.1)
            await append_patiently(journal, 2)
            await asyncio.wait_for(waiting, 5)


async def test_journal_waits_for_starting_server(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr("weft.ledger.journal.nats.JOURNAL_CONNECT_MS_MAX", 60_000)
    with NatsServer(tmp_path) as server:
        server.kill()
        opening = asyncio.ensure_future(NatsJournal.open(server.location("early")))
        # Long enough for one failed attempt to connect.
        await asyncio.sleep(0.1)
        await asyncio.to_thread(server.start)
        journal = await opening
        await append_patiently(journal, 0)
        await journal.close()


async def test_silent_server_times_out(monkeypatch: Any) -> None:
    monkeypatch.setattr("weft.ledger.journal.nats.JOURNAL_CONNECT_MS_MAX", 200)
    ends: list[bytes] = []
    closed_event = asyncio.Event()

    async def stay_silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ends.append(await reader.read())
        writer.close()
        closed_event.set()

    async with await asyncio.start_server(stay_silent, "127.0.0.1", 0) as silent:
        url = f"nats://127.0.0.1:{silent.sockets[0].getsockname()[1]}"
        with pytest.raises(JournalFailed, match="cannot reach"):
            await NatsJournal.open(JournalLocation(kind=JournalKind.NATS, servers=(url,), shown=url))
        await asyncio.wait_for(closed_event.wait(), 5)
    assert ends == [b""]


async def patiently(request: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a request until its stream has a leader."""
    async with asyncio.timeout(60):
        while True:
            try:
                return await request()
            except JournalFailed, TimeoutError, ServiceUnavailableError:
                await asyncio.sleep(0.1)


async def test_replicated_pulses_move_to_disk_and_survive_a_restart_of_all_servers(nats_cluster: NatsCluster) -> None:
    location = nats_cluster.location("older")
    _, pulses, _ = wanted_streams(StreamNames.of("older"), 3)
    async with closing(await NatsJournal.open(nats_cluster.location("other"))) as other:
        await patiently(lambda: other._jetstream.add_stream(replace(pulses, storage=StorageType.MEMORY)))
    async with closing(await NatsJournal.open(location)) as journal:
        await patiently(lambda: journal.pulse(b"in memory"))
        with suppress(NotFoundError):  # The answer to an earlier attempt may have been late.
            await patiently(lambda: journal._jetstream.delete_stream("OLDER_PULSE"))
        await patiently(lambda: journal.pulse(b"on disk"))
    nats_cluster.kill()
    for server in nats_cluster.servers:
        server.start()
    async with closing(await patiently(lambda: NatsJournal.open(location))) as journal:
        await patiently(lambda: journal.pulse(b"again"))
        assert await patiently(journal.last_pulse) == b"again"
        info = await patiently(lambda: journal._jetstream.stream_info("OLDER_PULSE"))
        assert info.config.storage == StorageType.FILE
        assert info.state.last_seq >= 2, "the stream has forgotten the pulse before the restart"


async def test_pulses_work_after_server_restart(tmp_path: Path) -> None:
    with NatsServer(tmp_path) as server:
        async with closing(await NatsJournal.open(server.location("again"))) as journal:
            await append_patiently(journal, 0)
            await journal.pulse(b"before")
            server.kill()
            server.start()
            await append_patiently(journal, 1)
            assert await journal.last_pulse() == b"", "a pulse survived the restart"
            await journal.pulse(b"after")
            assert await journal.last_pulse() == b"after"


async def test_repeated_reads_can_be_cancelled(nats_server: NatsServer) -> None:
    async with closing(await NatsJournal.open(nats_server.location("cancelled"))) as journal:
        await journal.append(LOG[0], Position(0))

        async def read_repeatedly() -> None:
            while True:
                await journal.last_pulse()
                await journal.read(Position(0), 10)

        for turn in range(200):
            reading = asyncio.create_task(read_repeatedly())
            # This hits every stage of a request, and the moment in which its answer arrives.
            await asyncio.sleep(turn / 50_000)
            reading.cancel()
            await asyncio.wait({reading}, timeout=20)
            assert reading.cancelled()


async def test_late_replica_is_not_damage(nats_server: NatsServer, monkeypatch: Any) -> None:
    monkeypatch.setattr("weft.ledger.journal.nats.REQUEST_MS_MAX", 200)
    async with closing(await NatsJournal.open(nats_server.location("late"))) as journal:
        await journal.append(LOG[0], Position(0))

        async def answer_nothing(_: int, __: int) -> list[Any]:
            return []

        monkeypatch.setattr(journal, "_ask", answer_nothing)
        with pytest.raises(JournalFailed, match="no replica returned position 1") as failure:
            await journal.read(Position(0), 10)
        assert not isinstance(failure.value, JournalDamaged)


async def test_tail_of_a_replica_without_leader_is_not_used(nats_server: NatsServer, monkeypatch: Any) -> None:
    async with closing(await NatsJournal.open(nats_server.location("leaderless"))) as journal:
        await journal.append(LOG[0], Position(0))
        ask = journal._jetstream.stream_info
        stale = replace(await ask(journal._stream), cluster=ClusterInfo(name="c"))
        await journal.append(LOG[1], Position(1))
        answers = [stale, stale]

        async def ask_replica(name: str) -> Any:
            return answers.pop() if answers else await ask(name)

        monkeypatch.setattr(journal._jetstream, "stream_info", ask_replica)
        assert await journal.tail() == 2
        answers.append(stale)
        monkeypatch.setattr("weft.ledger.journal.nats.REQUEST_MS_MAX", 0)
        with pytest.raises(JournalFailed, match="has no leader"):
            await journal.read(Position(2), 1)


@pytest.mark.parametrize("first", [3, 4])
async def test_trim_during_a_read_is_not_damage(nats_server: NatsServer, monkeypatch: Any, first: int) -> None:
    async with closing(await NatsJournal.open(nats_server.location(f"overtaken{first}"))) as journal:
        for index in range(5):
            await journal.append(LOG[index], Position(index))
        ask = journal._ask

        async def trim_first(position: int, count: int) -> Any:
            await journal.trim(Position(first))
            return await ask(position, count)

        monkeypatch.setattr(journal, "_ask", trim_first)
        if first == 3:
            assert list(await journal.read(Position(2), 3)) == LOG[2:5]
        else:
            with pytest.raises(JournalTrimmed):
                await journal.read(Position(2), 3)


async def test_wrong_hint_wakes_follower_once(nats_server: NatsServer) -> None:
    async with closing(await NatsJournal.open(nats_server.location("wrong"))) as journal:
        await journal.append(LOG[0], Position(0))
        await journal.wait(Position(1), 10)
        await journal._connection.publish(f"{journal._subject}.kept", b"", headers={"Nats-Sequence": "999999"})
        await journal._connection.flush()
        await journal.wait(Position(1), 5_000)
        began_s = asyncio.get_running_loop().time()
        for _ in range(3):
            await journal.wait(Position(1), 100)
        assert asyncio.get_running_loop().time() - began_s > 0.15


def test_unreachable_server_is_named(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr("weft.ledger.journal.nats.JOURNAL_CONNECT_MS_MAX", 300)
    server = NatsServer(tmp_path)
    server.kill()
    location = server.location("gone")
    with pytest.raises(JournalFailed, match=str(server.port)):
        use(
            type(location)(kind=location.kind, servers=location.servers, shown=location.shown),
            lambda journal: journal.close(),
        )


class Proxy:
    """A proxy of a server that goes silent, like a machine that loses its power."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._is_dead = False
        self._pumps: set[asyncio.Task[None]] = set()
        self._ignored: list[asyncio.StreamWriter] = []

    async def listen(self) -> str:
        self._server = await asyncio.start_server(self._take, "127.0.0.1", 0)
        return f"nats://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def lose_power(self) -> None:
        self._is_dead = True

    async def close(self) -> None:
        self._server.close()
        for pump in self._pumps:
            pump.cancel()
        await asyncio.gather(*self._pumps, return_exceptions=True)
        for writer in self._ignored:
            writer.transport.abort()

    async def _take(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_dead:
            self._ignored.append(writer)
        else:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
            self._pumps |= {
                asyncio.create_task(self._pump(reader, far_writer)),
                asyncio.create_task(self._pump(far_reader, writer)),
            }

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while (content := await reader.read(65_536)) and not self._is_dead:
                writer.write(content)
            # A machine without power closes no connection and refuses none.
            await asyncio.Event().wait()
        finally:
            writer.transport.abort()


# A client that is closed while it connects leaves its socket to the garbage collector.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning", "ignore::ResourceWarning")
async def test_silent_server_is_replaced_by_next_address(nats_server: NatsServer, monkeypatch: Any) -> None:
    # The worst case for a client that picks servers at random: the silent one always comes first.
    monkeypatch.setattr("nats.aio.client.shuffle", lambda servers: None)
    monkeypatch.setattr("weft.ledger.journal.nats._LOST_S_MAX", 0.3)
    proxy = Proxy(nats_server.port)
    location = msgspec.structs.replace(nats_server.location("power"), servers=(await proxy.listen(),))
    journal = await NatsJournal.open(location)
    journal._location = msgspec.structs.replace(location, servers=(*location.servers, nats_server.url))
    await journal.append(LOG[0], Position(0))
    proxy.lose_power()
    async with asyncio.timeout(20):
        await append_patiently(journal, 1)
    assert list(await journal.read(Position(0), 10)) == LOG[:2]
    await journal.close()
    await proxy.close()
    await asyncio.gather(*natsclient._CLOSING)
    gc.collect()


USERS = """accounts {{ A {{ jetstream: {limits}, users: [
    {{ user: weft, password: "p/a?s#s%20" }}
    {{ user: poor, password: poor, permissions: {{ publish: {{ deny: ["$JS.API.STREAM.CREATE.>"] }} }} }}
] }} }}"""


async def open_refused(location: JournalLocation) -> None:
    """Open a journal that is refused, and let the client close its connection."""
    try:
        await NatsJournal.open(location)
    finally:
        await asyncio.gather(*natsclient._CLOSING)


def test_login_and_permission_errors_are_reported(tmp_path: Path) -> None:
    with NatsServer(tmp_path, settings=[USERS.format(limits="enabled")]) as server:

        def location(login: str) -> JournalLocation:
            url = f"nats://{login}@127.0.0.1:{server.port}/rights?monitor=none"
            return parse_journal(url, "WEFT_JOURNAL")

        use(location("weft:p%2Fa%3Fs%23s%2520"), lambda journal: journal.append(LOG[0], Position(0)))
        for login, reason in (("weft:secret", "Authorization Violation"), ("poor:poor", "permissions violation")):
            with pytest.raises((Misconfigured, JournalFailed), match=reason) as refusal:
                asyncio.run(open_refused(msgspec.structs.replace(location(login), name="another")))
            assert "secret" not in str(refusal.value)


def test_account_with_size_limit_gets_limited_streams(tmp_path: Path) -> None:
    limits = "{ max_file: 64M, max_mem: 8M, max_bytes_required: true }"
    with NatsServer(tmp_path, settings=[USERS.format(limits=limits)]) as server:
        url = f"nats://weft:p%2Fa%3Fs%23s%2520@127.0.0.1:{server.port}/sized?monitor=none"

        async def scenario(journal: NatsJournal) -> None:
            tail = await journal.tail()
            await journal.append(LOG[tail], tail)
            await journal.pulse(b"alive")
            await journal.note(b"a note")
            config = (await journal._jetstream.stream_info("SIZED")).config
            assert (config.max_bytes, config.discard) == (32_000_000, DiscardPolicy.NEW)

        for _ in range(2):
            use(parse_journal(url, "WEFT_JOURNAL"), scenario)


async def test_trim_before_oldest_batch_sends_no_request(nats_server: NatsServer, monkeypatch: Any) -> None:
    # Some servers delete everything when they are asked to purge what is before the first message.
    async with closing(await NatsJournal.open(nats_server.location("untrimmed"))) as journal:
        for index in range(3):
            await journal.append(LOG[index], Position(index))
        purged: list[Any] = []

        async def purge(*_: Any, **named: Any) -> None:
            purged.append(named)

        monkeypatch.setattr(journal._jetstream, "purge_stream", purge)
        await journal.trim(Position(1))
        assert purged == []
        await journal.trim(Position(2))
        assert purged == [{"seq": 2}]
