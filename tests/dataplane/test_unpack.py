"""Unpacking fragments from a bounce buffer, compared with NumPy, and connections that receive into one."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from weft._native import BounceConnection, UnpackBlock
from weft.dataplane.endpoint import Advert, Endpoint
from weft.model.errors import BadArgument, Closed, OutOfRange, TimedOut, Unreachable

SECRET = b"the secret of these tests"
BOUNCE_BYTES = 1 << 16
SIZE = 3_000_001
Bytes = np.ndarray[Any, np.dtype[np.uint8]]


def random_bytes(length: int, seed: int = 3) -> Bytes:
    return np.random.default_rng(seed).integers(0, 256, length, dtype=np.uint8)


@st.composite
def fragment_lists(draw: st.DrawFn) -> tuple[list[tuple[int, int, int]], int]:
    """Draw disjoint targets with gaps, and sources anywhere, in any order."""
    at, fragments = draw(st.integers(0, 20)), []
    for _ in range(draw(st.integers(0, 40))):
        length = draw(st.integers(1, 700))
        fragments.append((draw(st.integers(0, BOUNCE_BYTES - length)), length, at))
        at += length + draw(st.integers(0, 20))
    return draw(st.permutations(fragments)), at


def unpack_with_numpy(fragments: list[tuple[int, int, int]], bounce: Bytes, target_bytes: int) -> Bytes:
    target = np.full(target_bytes, 0xEE, np.uint8)
    for source, length, at in fragments:
        target[at : at + length] = bounce[source : source + length]
    return target


@settings(max_examples=100, deadline=None)
@given(fragment_lists(), st.integers(0, 99))
def test_unpack_matches_numpy(lists: tuple[list[tuple[int, int, int]], int], seed: int) -> None:
    fragments, target_bytes = lists
    bounce = random_bytes(BOUNCE_BYTES, seed)
    block = UnpackBlock(UnpackBlock.of(fragments, BOUNCE_BYTES, target_bytes).encode())
    target = np.full(target_bytes, 0xEE, np.uint8)
    assert block.unpack(bounce, target) == sum(length for _, length, _ in fragments) == block.total_bytes
    assert np.array_equal(target, unpack_with_numpy(fragments, bounce, target_bytes))


@pytest.mark.parametrize(
    ("fragments", "message"),
    [
        ([(0, 0, 0)], "fragment 0 has no bytes"),
        ([(BOUNCE_BYTES - 1, 2, 0)], "the bounce buffer at 65536"),
        ([(0, 2, 99)], "the target ends at 100"),
        ([(0, 5, 10), (50, 5, 14)], "two fragments write byte 14"),
        ([(0, 1, 0)] * 2049, "at most 2048 fragments"),
    ],
)
def test_invalid_fragments_are_refused(fragments: list[tuple[int, int, int]], message: str) -> None:
    with pytest.raises(BadArgument, match=message):
        UnpackBlock.of(fragments, BOUNCE_BYTES, 100)


def test_block_needs_memory_it_was_checked_for() -> None:
    block = UnpackBlock.of([(0, 10, 0)], BOUNCE_BYTES, 100)
    bounce = random_bytes(BOUNCE_BYTES)
    for source, target in ((bounce[:-16], bytearray(100)), (bounce, bytearray(99)), (bounce, bytearray(101))):
        with pytest.raises(BadArgument, match="was checked for"):
            block.unpack(source, target)
    with pytest.raises(BadArgument, match="share memory"):
        block.unpack(bounce, bounce[:100])


class SharedMemory:
    """Memory that an endpoint advertises."""

    def __init__(self) -> None:
        self.owner = Endpoint.listen(secret=SECRET, name="owner")
        self.content = random_bytes(SIZE)
        self._registered = self.owner.register(self.content)
        self.advert: Advert = self._registered.advertise()

    def connect(self, bounce_bytes: int = 2 << 20) -> BounceConnection:
        host, port = self.owner.address
        return BounceConnection(
            host=host,
            port=port,
            cluster_id=self.owner.cluster_id,
            secret=SECRET,
            name="reader",
            incarnation=9,
            bounce_bytes=bounce_bytes,
        )

    def close(self) -> None:
        self.owner.close()


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedMemory]:
    made = SharedMemory()
    yield made
    made.close()


def test_connection_reads_into_host_memory(shared: SharedMemory) -> None:
    connection = shared.connect()
    handle, size = connection.open_advert(shared.advert)
    assert (size, connection.peer_name) == (SIZE, "owner")
    for offset, length in ((0, SIZE), (1, 1), (4095, 4098), (SIZE - 1, 1), (17, 1_000_003)):
        into = np.zeros(length, np.uint8)
        assert connection.read(handle, offset, into) == length
        assert np.array_equal(into, shared.content[offset : offset + length])
    with pytest.raises(OutOfRange):
        connection.read(handle, SIZE, bytearray(1))
    into = np.zeros(10, np.uint8)
    connection.read(handle, 5, into)
    assert np.array_equal(into, shared.content[5:15])
    connection.close()
    with pytest.raises(Closed):
        connection.read(handle, 0, into)


OWNER_PROGRAM = """
import sys
import numpy as np
from weft.dataplane.endpoint import Endpoint
with Endpoint.listen(secret=b"the secret of these tests", name="owner") as owner:
    with owner.register(np.ones(1 << 20, np.uint8)) as memory:
        print(owner.address[1], owner.cluster_id.hex(), memory.advertise().encode().hex(), flush=True)
        sys.stdin.read()
"""


def test_stopped_owner_fails_read_and_connection() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", OWNER_PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as owner:
        try:
            assert owner.stdout is not None
            port, cluster, advert = owner.stdout.readline().split()
            connection = BounceConnection(
                host="127.0.0.1",
                port=int(port),
                cluster_id=bytes.fromhex(cluster),
                secret=SECRET,
                name="a",
                incarnation=1,
            )
            handle, _ = connection.open_advert(Advert(bytes.fromhex(advert)))
            assert connection.read(handle, 0, bytearray(1 << 20)) == 1 << 20
            os.kill(owner.pid, signal.SIGSTOP)
            os.waitpid(owner.pid, os.WUNTRACED)
            started = time.monotonic()
            with pytest.raises(TimedOut):
                connection.read(handle, 0, bytearray(1 << 20), timeout=0.3)
            assert time.monotonic() - started < 10
            with pytest.raises(Closed):
                connection.read(handle, 0, bytearray(1))
        finally:
            owner.kill()


def test_tcpx_works_without_a_plugin(shared: SharedMemory) -> None:
    with Endpoint.listen(secret=SECRET, name="asker", transport="tcpx") as reader:
        peer = reader.connect(shared.owner.metadata)
        assert peer.transport == "tcpx"
        into = np.zeros(SIZE, np.uint8)
        assert peer.read_now(shared.advert, into) == SIZE
        assert np.array_equal(into, shared.content)
        parts = [np.zeros(100, np.uint8) for _ in range(50)]
        peer.readv_now([(shared.advert, index * 1001, part) for index, part in enumerate(parts)])
        assert all(np.array_equal(part, shared.content[i * 1001 :][:100]) for i, part in enumerate(parts))
        transfers = [peer.read(shared.advert, part, offset=7) for part in parts]
        for transfer in transfers:
            transfer.wait(timeout=5)
        assert all(np.array_equal(part, shared.content[7:107]) for part in parts)


def test_invalid_bounce_buffer_and_missing_peer_are_reported() -> None:
    arguments: dict[str, Any] = {
        "host": "127.0.0.1", "port": 1, "cluster_id": bytes(16), "secret": SECRET, "name": "a", "incarnation": 1,
    }  # fmt: skip
    with pytest.raises(BadArgument, match="bounce_bytes must be a multiple of 4096"):
        BounceConnection(**arguments, bounce_bytes=100)
    with pytest.raises(Unreachable):
        BounceConnection(**arguments)
