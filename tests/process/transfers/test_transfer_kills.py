"""Transfers whose sender or receiver is stopped or killed at random moments under load.

Every call ends by its deadline, acknowledged writes are readable, and memory of other writers stays intact.
"""

import contextlib
import os
import random
import signal
import struct
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import weft
from tests.net_plugins import plugin_bytes
from tests.process.conftest import stop
from weft.cli.demo.crew import Child, Crew
from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.model.errors import Busy, Closed, Failed, TimedOut

PARTNER = Path(__file__).parents[1] / "programs" / "partner.py"
SLICE = 1 << 20
WRITERS = 4
TIMEOUT_S = 0.5
# What a busy machine may add to a deadline.
SLACK_S = 4.0

# Children inherit the plugin only if it is named before their crew is made.
pytestmark = [pytest.mark.process, pytest.mark.usefixtures("net_plugin")]

# Writes its own number, and nothing else, into its own slice.
WRITER = """
import sys, weft
from weft.dataplane.endpoint import Endpoint
from weft.model.errors import Failed
metadata, advert = bytes.fromhex(sys.argv[1]), bytes.fromhex(sys.argv[2])
transport, number = sys.argv[3], int(sys.argv[4])
endpoint = Endpoint.listen(secret=b"tests", transport=transport)
peer, advert = endpoint.connect(metadata), weft.Advert(advert)
print("loading", flush=True)
data, position = bytes([number]) * (1 << 20), number << 20
while True:
    try:
        peer.write_now(advert, data, offset=position, timeout=2)
        positions = [position + (part << 18) for part in range(4)]
        posted = [peer.write(advert, data[:1 << 18], offset=at, timeout=2) for at in positions]
        peer.writev_now([(advert, position + step, data[:4096]) for step in range(0, 1 << 20, 1 << 16)], timeout=2)
        for one in posted:
            one.wait()
    except Failed:
        pass
"""


@pytest.fixture
def rng() -> random.Random:
    seed = int(os.environ.get("WEFT_TEST_SEED", random.randrange(2**32)))
    print(f"seed {seed}")
    return random.Random(seed)


@pytest.fixture(params=["tcp", "tcpx", "ipc"])
def transport(request: pytest.FixtureRequest) -> str:
    return str(request.param)


class Load:
    """Threads that write and read back slices of their own, and record calls that exceeded their deadline."""

    def __init__(self, peer: Peer, advert: Advert, seed: int) -> None:
        self.peer, self.advert = peer, advert
        self.done, self.failed = 0, 0
        self.wrong: list[str] = []
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(number, random.Random(seed + number))) for number in range(WRITERS)
        ]
        for thread in self._threads:
            thread.start()

    def _timed(self, move: Callable[[], object]) -> bool:
        started = time.monotonic()
        try:
            move()
        except Failed as error:
            self.failed += 1
            if error.code not in {"timed_out", "disconnected", "unreachable", "extent_lost", "closed"}:
                self.wrong.append(f"{error.code}: {error}")
            if self._stop.is_set() or error.code in {"unreachable", "extent_lost"}:
                self._stop.wait(0.02)
            return False
        finally:
            took = time.monotonic() - started
            if took > TIMEOUT_S + SLACK_S:
                self.wrong.append(f"{took:.1f} s with a deadline of {TIMEOUT_S} s")
        self.done += 1
        return True

    def _write(self, form: int, data: bytes, position: int) -> object:
        if form == 0:
            return self.peer.write_now(self.advert, data, offset=position, timeout=TIMEOUT_S)
        if form == 1:
            return self.peer.write(self.advert, data, offset=position, timeout=TIMEOUT_S).wait()
        half = len(data) // 2
        parts = [(self.advert, position + at, part) for at, part in ((0, data[:half]), (half, data[half:])) if part]
        return self.peer.writev(parts, timeout=TIMEOUT_S).wait()

    def _read(self, form: int, into: memoryview, position: int) -> object:
        if form == 0:
            return self.peer.read_now(self.advert, into, offset=position, timeout=TIMEOUT_S)
        return self.peer.read(self.advert, into, offset=position, timeout=TIMEOUT_S).wait()

    def _run(self, number: int, rng: random.Random) -> None:
        position, into = number * SLICE, memoryview(bytearray(SLICE))
        while not self._stop.is_set():
            data = rng.randbytes(rng.choice([1, 4096, 70_000, SLICE]))
            if not self._timed(partial(self._write, rng.randrange(3), data, position)):
                continue
            part = into[: len(data)]
            if self._timed(partial(self._read, rng.randrange(2), part, position)) and part != data:
                self.wrong.append("a read differs from the acknowledged write")

    def end(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S + 2 * SLACK_S)
        assert not any(thread.is_alive() for thread in self._threads), "a transfer exceeded its deadline"
        assert not self.wrong, self.wrong[:5]


def start_partner(crew: Crew, transport: str, name: str) -> tuple[Child, bytes, Advert]:
    child = crew.start(name, str(PARTNER), transport, str(WRITERS * SLICE))
    _, metadata, advert = child.line_with("partner ", 30).split()
    return child, bytes.fromhex(metadata), weft.Advert(bytes.fromhex(advert))


def test_calls_to_stopped_owner_meet_deadlines(crew: Crew, rng: random.Random, transport: str) -> None:
    child, metadata, advert = start_partner(crew, transport, "owner")
    with Endpoint.listen(secret=b"tests", transport=transport) as endpoint:
        load = Load(endpoint.connect(metadata), advert, rng.randrange(2**32))
        for _ in range(6):
            time.sleep(rng.uniform(0.01, 0.15))
            stop(child)
            time.sleep(rng.choice([0.01, 0.1, 0.7]))
            child.process.send_signal(signal.SIGCONT)
        before, deadline = load.done, time.monotonic() + 20
        while load.done < before + 20 and time.monotonic() < deadline:
            time.sleep(0.01)
        load.end()
        assert load.done >= before + 20, "transfers do not go on after the owner does"
        assert (plugin_bytes(endpoint) > 0) == (transport == "tcpx")


def test_killed_owner_fails_transfers_and_can_be_replaced(crew: Crew, rng: random.Random, transport: str) -> None:
    with Endpoint.listen(secret=b"tests", transport=transport) as endpoint:
        for life in range(4):
            child, metadata, advert = start_partner(crew, transport, f"owner {life}")
            with endpoint.connect(metadata) as peer:
                load = Load(peer, advert, rng.randrange(2**32))
                time.sleep(rng.uniform(0.0, 0.25))
                child.kill()
                killed, failed = time.monotonic(), load.failed
                while load.failed < failed + WRITERS and time.monotonic() < killed + 20:
                    time.sleep(0.01)
                load.end()
                assert load.failed >= failed + WRITERS, "not every thread got an error"
        assert endpoint.status().transfers == 0


def test_killed_writers_change_only_their_own_slices(crew: Crew, rng: random.Random, transport: str) -> None:
    memory = bytearray(b"\xff") * (6 * SLICE)
    with Endpoint.listen(secret=b"tests", transport=transport) as owner, owner.register(memory) as registered:
        advert = registered.advertise().encode().hex()

        def writer(number: int) -> Child:
            made = crew.start(f"writer {number}", "-c", WRITER, owner.metadata.hex(), advert, transport, str(number))
            made.line_with("loading", 30)
            return made

        writers = {number: writer(number) for number in (1, 2, 4)}
        # This writer is never disturbed; it has slice 3.
        with Endpoint.listen(secret=b"tests", transport=transport) as other, other.connect(owner.metadata) as peer:
            right = weft.Advert(bytes.fromhex(advert))
            for round_ in range(8):
                number = rng.choice([1, 2, 4])
                time.sleep(rng.uniform(0.0, 0.05))
                if rng.random() < 0.5:
                    stop(writers[number])
                    time.sleep(rng.uniform(0.0, 0.2))
                    writers[number].process.send_signal(signal.SIGCONT)
                else:
                    writers[number].kill()
                    writers[number] = writer(number)
                data, back = rng.randbytes(SLICE), bytearray(SLICE)
                started = time.monotonic()
                peer.write_now(right, data, offset=3 * SLICE)
                peer.read_now(right, back, offset=3 * SLICE)
                assert back == data, f"round {round_}"
                assert time.monotonic() - started < SLACK_S, "stopped or killed writers delay another one"
            for one in writers.values():
                one.kill()
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            # A peer killed during a copy holds the buffer until the kernel has ended the copy.
            with contextlib.suppress(Busy):
                registered.release()
                break
        assert memory[3 * SLICE : 4 * SLICE] == data
        for number in (0, 5):
            assert memory[number * SLICE : (number + 1) * SLICE] == b"\xff" * SLICE, f"slice {number} has no writer"
        for number in (1, 2, 4):
            found = set(memory[number * SLICE : (number + 1) * SLICE])
            assert found <= {number, 0xFF}, f"slice {number} has bytes of {found}"


# Sends each message back; a message that does not arrive or leave in time is given up.
MIRROR = """
import sys
from weft.dataplane.endpoint import Endpoint
from weft.model.errors import Failed
with Endpoint.listen(secret=b"tests", name="mirror", transport=sys.argv[1]) as endpoint:
    print("mirror", endpoint.metadata.hex(), flush=True)
    peer = endpoint.accept(timeout=30)
    while True:
        buffer = bytearray(1 << 18)
        try:
            length = peer.recv(buffer, tag=1, timeout=0.3).wait()
            peer.send(memoryview(buffer)[:length], tag=2, timeout=0.3).wait()
        except Failed:
            pass
"""


def test_stopped_peer_echoes_messages_whole_and_in_order(crew: Crew, rng: random.Random, transport: str) -> None:
    child = crew.start("mirror", "-c", MIRROR, transport)
    metadata = bytes.fromhex(child.line_with("mirror ", 30).split()[1])
    over = threading.Event()

    def stop_repeatedly() -> None:
        while not over.wait(rng.uniform(0.02, 0.2)):
            stop(child)
            time.sleep(rng.choice([0.005, 0.1, 0.5]))
            child.process.send_signal(signal.SIGCONT)

    with Endpoint.listen(secret=b"tests", transport=transport) as endpoint, endpoint.connect(metadata) as peer:
        stopping = threading.Thread(target=stop_repeatedly)
        sent: dict[int, bytes] = {}
        last, whole, into, ends = -1, 0, bytearray(1 << 18), time.monotonic() + 5
        stopping.start()
        try:
            for number in range(100_000):
                quiet = time.monotonic() > ends
                if quiet:
                    over.set()
                    stopping.join(10)
                if whole >= 10 and quiet and last == number - 1:
                    break
                assert time.monotonic() < ends + 20, f"only {whole} came back"
                sent[number] = struct.pack("<Q", number) + rng.randbytes(rng.choice([1, 5_000, 200_000]))
                back = peer.recv(into, tag=2, timeout=0.8)
                started = time.monotonic()
                with contextlib.suppress(Failed):
                    peer.send(sent[number], tag=1, timeout=0.4).wait()
                with contextlib.suppress(Failed):
                    length = back.wait()
                    arrived = struct.unpack_from("<Q", into)[0]
                    assert into[:length] == sent[arrived], f"{arrived} is not what was sent"
                    assert arrived > last, f"{arrived} came after {last}"
                    last, whole = arrived, whole + 1
                assert time.monotonic() - started < 1.2 + SLACK_S
        finally:
            over.set()
            stopping.join(10)


def test_closing_endpoint_with_stopped_peer_is_fast(crew: Crew, transport: str) -> None:
    child, metadata, advert = start_partner(crew, transport, "owner")
    endpoint = Endpoint.listen(secret=b"tests", transport=transport)
    peer = endpoint.connect(metadata)
    peer.write_now(advert, bytes(SLICE))
    registered = endpoint.register(bytearray(SLICE))
    stop(child)
    started = time.monotonic()
    under_way = [peer.notify(b"hash"), peer.recv(bytearray(10)), peer.send(b"x")]
    if transport == "tcp":
        under_way += [peer.write(advert, bytes(SLICE)), peer.read(advert, bytearray(SLICE))]
        with Endpoint.listen(secret=b"tests", transport=transport) as other, pytest.raises(TimedOut):
            other.connect(metadata)
    registered.release()
    endpoint.close()
    for transfer in under_way:
        with pytest.raises(Closed):
            transfer.wait()
    assert time.monotonic() - started < 2 + 2 * SLACK_S, "a stopped peer delayed closing"
    child.kill()
