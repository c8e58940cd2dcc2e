"""Transfers between real processes: random operations, and peers that are killed, stopped and resumed under load."""

import contextlib
import hashlib
import os
import random
import signal
import struct
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import weft
from tests.net_plugins import await_plugin
from tests.process.conftest import state_of, stop
from weft.cli.demo.crew import Child, Crew
from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.endpoint_metadata import Metadata
from weft.dataplane.transfer import Transfer
from weft.model.errors import Busy, Failed, TimedOut, WeftError

PROGRAM = Path(__file__).parents[1] / "programs" / "partner.py"
SIZE = 16 << 20

# Children inherit the plugin only if it is named before their crew is made.
pytestmark = [pytest.mark.process, pytest.mark.usefixtures("net_plugin")]


class Partner:
    """A partner process with a connection to it and an advert of its memory."""

    def __init__(self, crew: Crew, transport: str, *memory: str) -> None:
        self.child: Child = crew.start("partner", str(PROGRAM), transport, str(SIZE), *memory)
        _, metadata, advert = self.child.line_with("partner ", 30).split()
        self.endpoint = Endpoint.listen(secret=b"tests", name=f"tests-{random.random()}", transport=transport)
        self.peer: Peer = self.endpoint.connect(bytes.fromhex(metadata))
        self.advert = weft.Advert(bytes.fromhex(advert))
        assert self.peer.transport == transport


@pytest.fixture(params=["tcp", "ipc", "ipc allocated", "tcpx"])
def partner(crew: Crew, request: pytest.FixtureRequest) -> Iterator[Partner]:
    made = Partner(crew, *request.param.split())
    if request.param == "tcpx":
        await_plugin(made.endpoint, made.peer, made.advert)
    yield made
    made.endpoint.close()


def read_many(partner: Partner, rng: random.Random, model: bytearray) -> None:
    positions = sorted(rng.sample(range(0, SIZE - 4096, 4096), rng.randrange(1, 40)))
    buffers = [bytearray(rng.randrange(1, 4097)) for _ in positions]
    read = partner.peer.readv_now if rng.random() < 0.5 else lambda items: partner.peer.readv(items).wait()
    read([(partner.advert, position, buffer) for position, buffer in zip(positions, buffers, strict=True)])
    for position, buffer in zip(positions, buffers, strict=True):
        assert buffer == model[position : position + len(buffer)]


def write_many(partner: Partner, rng: random.Random, model: bytearray) -> None:
    positions = sorted(rng.sample(range(0, SIZE - 4096, 4096), rng.randrange(1, 40)))
    pieces = [rng.randbytes(rng.randrange(1, 4097)) for _ in positions]
    partner.peer.writev(
        [(partner.advert, position, piece) for position, piece in zip(positions, pieces, strict=True)]
    ).wait()
    for position, piece in zip(positions, pieces, strict=True):
        model[position : position + len(piece)] = piece


@pytest.mark.parametrize("operations", [1_000, pytest.param(5_000, marks=pytest.mark.long)])
def test_random_operations_match_local_array(partner: Partner, operations: int) -> None:
    seed = int(os.environ.get("WEFT_TEST_SEED", random.randrange(2**32)))
    print(f"seed {seed}")
    rng, model = random.Random(seed), bytearray(SIZE)
    # Transfers under way use disjoint ranges, because overlapping ones may complete in either order.
    under_way: list[tuple[Transfer, int, int, bytearray | None, bytes]] = []

    def wait_for_all() -> None:
        for transfer, start, end, into, expected in under_way:
            assert transfer.wait() == end - start
            assert transfer.result() == end - start
            if into is not None:
                assert into == expected
        under_way.clear()

    def is_free(start: int, end: int) -> bool:
        return all(end <= low or start >= high for _, low, high, _, _ in under_way)

    def random_range() -> tuple[int, int]:
        length = rng.choice([1, 3, 100, 4096, 4097, 65_536, 300_000, rng.randrange(1, 3 << 20)])
        start = rng.randrange(0, SIZE - length)
        return start, start + length

    for index in range(operations):
        start, end = random_range()
        if not is_free(start, end) or len(under_way) > 32:
            wait_for_all()
        match rng.randrange(8):
            case 0:
                into = bytearray(end - start)
                partner.peer.read_now(partner.advert, into, offset=start)
                assert into == model[start:end]
            case 1:
                data = rng.randbytes(end - start)
                partner.peer.write_now(partner.advert, data, offset=start)
                model[start:end] = data
            case 2:
                into = bytearray(end - start)
                transfer = partner.peer.read(partner.advert, into, offset=start)
                under_way.append((transfer, start, end, into, bytes(model[start:end])))
            case 3 | 4:
                data = rng.randbytes(end - start)
                under_way.append((partner.peer.write(partner.advert, data, offset=start), start, end, None, b""))
                model[start:end] = data
            case 5:
                wait_for_all()
                read_many(partner, rng, model)
            case 6:
                wait_for_all()
                write_many(partner, rng, model)
            case _:
                data, back = rng.randbytes(end - start), bytearray(end - start)
                tag = rng.randrange(2**64)
                received = partner.peer.recv(back, tag=(tag + 1) % 2**64)
                partner.peer.notify(b"echo", struct.pack("<QQ", tag, len(data))).wait()
                assert partner.peer.send(data, tag=tag).wait() == received.wait() == len(data)
                assert back == data, f"operation {index}"
    wait_for_all()
    partner.peer.notify(b"hash").wait()
    assert partner.endpoint.notifications(timeout=10)[0].content == hashlib.sha256(model).digest()


def test_transfers_with_stopped_peer_time_out(partner: Partner) -> None:
    into = bytearray(4096)
    partner.peer.read_now(partner.advert, into)
    stop(partner.child)
    started = time.monotonic()
    transfers = [partner.peer.notify(b"hash", timeout=0.7), partner.peer.recv(bytearray(10), timeout=0.7)]
    transfers += [partner.peer.send(b"x", timeout=0.7)]
    if partner.peer.transport != "ipc":
        transfers += [partner.peer.read(partner.advert, bytearray(SIZE), timeout=0.7) for _ in range(4)]
        transfers += [partner.peer.write(partner.advert, bytes(SIZE), timeout=0.7) for _ in range(4)]
        with pytest.raises(TimedOut):
            partner.peer.read_now(partner.advert, into, timeout=0.7)
        with pytest.raises(TimedOut):
            partner.peer.write_now(partner.advert, bytes(SIZE), timeout=0.7)
    for transfer in transfers:
        with pytest.raises(TimedOut):
            transfer.wait()
    assert time.monotonic() - started < 5
    partner.child.process.send_signal(signal.SIGCONT)
    data = os.urandom(SIZE)
    assert partner.peer.write(partner.advert, data).wait() == SIZE
    back = bytearray(SIZE)
    assert partner.peer.read_now(partner.advert, back) == SIZE
    assert back == data, "a write that timed out landed after a later one"


@pytest.mark.parametrize("given_up", ["peer", "endpoint"])
def test_closing_ends_calls_waiting_for_stopped_peer(partner: Partner, given_up: str) -> None:
    calls: list[Callable[[], object]] = [lambda: partner.peer.ask(1 << 40, b"")]
    if partner.peer.transport != "ipc":
        calls += [
            lambda: partner.peer.read_now(partner.advert, bytearray(10)),
            lambda: partner.peer.write_now(partner.advert, b"x"),
        ]
    if given_up == "endpoint":
        calls += [lambda: partner.endpoint.notifications(timeout=30), lambda: partner.endpoint.accept(timeout=30)]
    with contextlib.suppress(WeftError):
        calls[0]()
    stop(partner.child)
    ended: list[str] = []

    def wait(call: Callable[[], object]) -> None:
        try:
            ended.append(f"returned {call()}")
        except WeftError as error:
            ended.append(error.code)

    # Each call runs twice: one waits on an existing lane, the other for its connection.
    threads = [threading.Thread(target=wait, args=(call,), daemon=True) for call in calls * 2]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + 10
    while any(state_of(Path(f"/proc/self/task/{thread.native_id}")) != "S" for thread in threads):
        assert time.monotonic() < deadline, f"the calls do not wait: {ended}"
        time.sleep(0.001)
    getattr(partner, given_up).close()
    for thread in threads:
        thread.join(15)
    assert ended == ["closed"] * len(threads)
    partner.child.kill()  # A stopped process does not end by itself.


def test_killed_peer_fails_pending_transfers(partner: Partner) -> None:
    stop, ended = threading.Event(), []

    def load(number: int) -> None:
        buffer = bytearray(1 << 20)
        while not stop.is_set():
            try:
                if number % 2:
                    partner.peer.read_now(partner.advert, buffer, offset=number << 20)
                else:
                    partner.peer.write(partner.advert, buffer, offset=number << 20).wait()
            except Failed as error:
                ended.append(error.code)
                return

    threads = [threading.Thread(target=load, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    received = partner.peer.recv(bytearray(10), tag=1)
    time.sleep(random.uniform(0.0, 0.2))
    partner.child.kill()
    for thread in threads:
        thread.join(20)
    stop.set()
    assert len(ended) == 6, f"only {ended} ended"
    assert set(ended) <= {"unreachable", "disconnected", "timed_out"}
    started = time.monotonic()
    with pytest.raises(Failed):
        partner.peer.read_now(partner.advert, bytearray(10))
    with pytest.raises(Failed):
        partner.peer.write(partner.advert, b"x").wait()
    assert time.monotonic() - started < 10
    received.cancel()
    with pytest.raises(WeftError):
        received.wait()


def test_killed_writer_leaves_peer_usable(crew: Crew) -> None:
    partner = Partner(crew, "tcp")
    with partner.endpoint:
        for _ in range(3):
            writer = crew.start(
                "writer",
                "-c",
                "import sys, weft\n"
                "from weft.dataplane.endpoint import Endpoint\n"
                "e = Endpoint.listen(secret=b'tests')\n"
                "peer, advert = e.connect(bytes.fromhex(sys.argv[1])), weft.Advert(bytes.fromhex(sys.argv[2]))\n"
                "print('loading', flush=True)\n"
                "while True: peer.write(advert, bytes(1 << 20), offset=8 << 20).wait()\n",
                Metadata(host=partner.peer.address[0], port=partner.peer.address[1]).encode().hex(),
                partner.advert.encode().hex(),
            )
            writer.line_with("loading", 30)
            time.sleep(0.05)
            writer.kill()
        data, back = os.urandom(1 << 20), bytearray(1 << 20)
        partner.peer.write_now(partner.advert, data)
        partner.peer.read_now(partner.advert, back)
        assert back == data


LOAD = """
import sys, weft
from weft.dataplane.endpoint import Endpoint
endpoint = Endpoint.listen(secret=b"tests", transport=sys.argv[3])
peer, advert = endpoint.connect(bytes.fromhex(sys.argv[1])), weft.Advert(bytes.fromhex(sys.argv[2]))
print("loading", flush=True)
while True:
    peer.write_now(advert, bytes(1 << 20))
    peer.write(advert, bytes(1 << 20)).wait()
"""


@pytest.mark.parametrize("transport", ["tcp", "ipc"])
def test_buffer_is_released_while_writer_is_stopped(crew: Crew, transport: str) -> None:
    with Endpoint.listen(secret=b"tests", transport=transport) as endpoint:
        for _ in range(4):
            memory = bytearray(1 << 20)
            registered = endpoint.register(memory)
            advert = registered.advertise().encode().hex()
            writer = crew.start("writer", "-c", LOAD, endpoint.metadata.hex(), advert, transport)
            writer.line_with("loading", 30)
            time.sleep(random.uniform(0.01, 0.05))
            stop(writer)
            try:
                registered.release()
            except Busy:
                # The writer was stopped while copying and may go on at any time, so the buffer stays held until its
                # process ends.
                assert transport == "ipc"
                writer.kill()
                deadline = time.monotonic() + 5
                while time.monotonic() < deadline:
                    with contextlib.suppress(Busy):
                        registered.release()
                        break
            memory[:] = b"mine" * (1 << 18)
            if writer.process.poll() is None:
                writer.process.send_signal(signal.SIGCONT)
                writer.wait(30)
            assert memory == b"mine" * (1 << 18)


def test_connections_leak_no_resources(crew: Crew, partner: Partner) -> None:
    def resources_of(process: int) -> tuple[int, int, int]:
        home = Path(f"/proc/{process}")
        fds = len(list((home / "fd").iterdir()))
        threads = len(list((home / "task").iterdir()))
        pages = int((home / "statm").read_text().split()[1])
        return fds, threads, pages

    # The resident size of pytest's own process depends on earlier tests: once NumPy has advised huge pages for its
    # heap, it grows in steps of 2 MiB, also while the process is idle.
    metadata = Metadata(host=partner.peer.address[0], port=partner.peer.address[1]).encode()
    arguments = (partner.peer.transport, metadata.hex(), partner.advert.encode().hex())
    client = crew.start("client", str(PROGRAM.with_name("reconnecting.py")), *arguments)
    sides = {"the client": client.pid, "the peer": partner.child.pid}

    client.say("50")
    client.line_with("done", 60)
    time.sleep(0.3)
    before = {side: resources_of(process) for side, process in sides.items()}
    client.say("500")
    client.line_with("done", 100)
    deadline = time.monotonic() + 10
    for side, process in sides.items():
        fds, threads, pages = before[side]
        most = (fds + 3, threads, pages + 2_000)
        while (
            any(now > limit for now, limit in zip(resources_of(process), most, strict=True))
            and time.monotonic() < deadline
        ):
            time.sleep(0.05)
        after = resources_of(process)
        assert after[0] <= fds + 3, f"descriptors of {side}: {fds} before, {after[0]} after"
        assert after[1] <= threads, f"threads of {side}: {threads} before, {after[1]} after"
        assert after[2] <= pages + 2_000, f"pages of {side}: {pages} before, {after[2]} after"
