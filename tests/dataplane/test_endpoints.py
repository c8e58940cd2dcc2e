"""Two endpoints of one process: registering memory, and every kind of transfer."""

import asyncio
import contextlib
import ctypes
import gc
import mmap
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import pytest

from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.dataplane.endpoint_metadata import Metadata
from weft.model.errors import (
    BadArgument,
    Busy,
    Cancelled,
    Closed,
    ExtentLost,
    NotSupported,
    OutOfRange,
    ReadOnly,
    TimedOut,
    Unreachable,
    WeftError,
    WrongSecret,
)

SECRET = b"the secret of these tests"
CODES = {"bad_argument", "grant_forged", "extent_lost", "out_of_range", "read_only", "wrong_cluster"}


class Pair:
    """Two connected endpoints, with a peer in each direction."""

    def __init__(self) -> None:
        self.owner = Endpoint.listen(secret=SECRET, name="owner")
        self.other = Endpoint.listen(secret=SECRET, name="other")
        self.to_owner: Peer = self.other.connect(self.owner.metadata)
        back = self.owner.accept(timeout=2)
        assert back is not None
        self.to_other: Peer = back


@pytest.fixture
def pair() -> Iterator[Pair]:
    made = Pair()
    yield made
    made.other.close()
    made.owner.close()


def bytes_of(length: int, seed: int = 1) -> np.ndarray[Any, np.dtype[np.uint8]]:
    return np.random.default_rng(seed).integers(0, 256, length, dtype=np.uint8)


def test_transfers_accept_any_buffer_type(pair: Pair) -> None:
    for memory in (bytearray(8192), np.zeros(8192, np.uint8), mmap.mmap(-1, 8192), memoryview(bytearray(8192))):
        with pair.owner.register(memory) as registered:
            advert = registered.advertise()
            content = bytes_of(5000)
            assert pair.to_owner.write_now(advert, content, offset=100) == 5000
            assert bytes(memory[100:5100]) == content.tobytes()
            into = bytearray(5000)
            assert pair.to_owner.read_now(advert, into, offset=100) == 5000
            assert into == content.tobytes()


def test_arrays_of_any_element_type_are_transferred(pair: Pair) -> None:
    memory = np.arange(1000, dtype=np.float64).reshape(10, 100)
    with pair.owner.register(memory) as registered:
        into = np.empty((5, 100), dtype=np.float64)
        pair.to_owner.read_now(registered.advertise(), into, offset=4000)
    assert np.array_equal(into, memory[5:])


def test_dlpack_tensor_is_registered_without_copy(pair: Pair) -> None:
    class Tensor:
        def __init__(self) -> None:
            self.array = np.arange(64, dtype=np.int32)

        def __dlpack__(self, **facts: Any) -> Any:
            return self.array.__dlpack__(**facts)

        def __dlpack_device__(self) -> tuple[int, int]:
            return (1, 0)

    tensor = Tensor()
    with pair.owner.register(tensor) as registered:
        pair.to_owner.write_now(registered.advertise(), np.full(64, 7, np.int32))
    assert (tensor.array == 7).all()


def test_unusable_memory_is_refused(pair: Pair) -> None:
    class OnGpu:
        def __init__(self) -> None:
            self.__cuda_array_interface__ = {"shape": (1,), "typestr": "|u1", "data": (0, False), "version": 3}

    with pytest.raises(NotSupported, match="GPU memory"):
        pair.owner.register(OnGpu())
    with pytest.raises(BadArgument, match="int does not expose a buffer"):
        pair.owner.register(5)
    with pytest.raises(BadArgument, match="not contiguous"):
        pair.owner.register(np.zeros((10, 10), np.uint8)[:, ::2])
    with pytest.raises(BadArgument, match="at least one byte"):
        pair.owner.register(b"")


def test_scalars_and_structures_are_transferred(pair: Pair) -> None:
    class Point(ctypes.Structure):
        _fields_: ClassVar = [("x", ctypes.c_int32), ("y", ctypes.c_int32)]

    point, value = Point(3, 4), np.zeros((), np.int32)
    with pair.owner.register(point) as memory:
        assert pair.to_owner.read_now(memory.advertise(), value) == 4
        assert value == 3
        pair.to_owner.write_now(memory.advertise(), ctypes.c_int32(9), offset=4)
        assert point.y == 9


def test_array_of_python_objects_is_refused(pair: Pair) -> None:
    with pair.owner.register(bytearray(8)) as memory:
        for objects in (np.array([None], dtype=object), np.zeros(1, dtype=[("a", "i4"), ("O", "i4"), ("b", object)])):
            with pytest.raises(BadArgument, match="Python objects"):
                pair.to_owner.read_now(memory.advertise(), objects)
        pair.to_owner.read_now(memory.advertise(), np.zeros(1, dtype=[("One", "i4"), ("O", "i4")]))


def test_vector_transfer_moves_every_part(pair: Pair) -> None:
    one, two = bytes_of(10_000, 1), bytes_of(10_000, 2)
    with pair.owner.register(one) as first, pair.owner.register(two) as second:
        a, b = first.advertise(), second.advertise()
        buffers = [bytearray(1000) for _ in range(6)]
        items = [((a, b)[index % 2], index * 1500, buffers[index]) for index in range(6)]
        assert pair.to_owner.readv_now(items) == 6000
        for index, buffer in enumerate(buffers):
            assert buffer == (one, two)[index % 2][index * 1500 :][:1000].tobytes()
        assert pair.to_owner.readv(items).wait() == 6000
        assert pair.to_owner.writev_now(items) == pair.to_owner.writev(items).wait() == 6000


def test_vector_with_invalid_part_moves_nothing(pair: Pair) -> None:
    memory = bytearray(1000)
    with pair.owner.register(memory) as registered:
        advert = registered.advertise()
        items = [(advert, 0, b"x" * 500), (advert, 501, b"y" * 500)]
        with pytest.raises(OutOfRange, match=r"501\.\.1001 are outside the advert"):
            pair.to_owner.writev_now(items)
        with pytest.raises(OutOfRange):
            pair.to_owner.writev(items)
    assert memory == bytes(1000)


def test_advert_of_part_covers_only_that_part(pair: Pair) -> None:
    memory = bytearray(range(256))
    with pair.owner.register(memory) as registered:
        advert = registered.advertise(100, 50, writable=False)
        into = bytearray(50)
        pair.to_owner.read_now(advert, into)
        assert into == bytes(range(100, 150))
        with pytest.raises(ReadOnly):
            pair.to_owner.write_now(advert, b"x")
        with pytest.raises(OutOfRange):
            pair.to_owner.read_now(advert, into, offset=1)
        with pytest.raises(OutOfRange):
            registered.advertise(200, 57)


def test_altered_advert_is_refused(pair: Pair) -> None:
    def write_with(altered: bytes) -> tuple[str, Advert | None]:
        try:
            other = Advert(altered)
            pair.to_owner.write_now(other, b"here")
        except WeftError as error:
            return error.code, None
        return "", other

    memory = bytearray(100)
    with pair.owner.register(memory) as registered:
        data = registered.advertise().encode()
        advert = Advert(data)
        assert (advert.size_bytes, advert.writable, advert.owner) == (100, True, "owner")
        pair.to_owner.write_now(advert, b"here")
        for index in range(len(data)):
            altered = data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :]
            code, other = write_with(altered)
            # Fields that only inform the holder may differ, but the grant may not.
            assert code in CODES or (other is not None and other.grant == advert.grant), (index, code)
            pair.to_owner.write_now(advert, b"here")
    assert memory[:4] == b"here"


def test_transfer_error_has_peer_region_offset_and_reason(pair: Pair) -> None:
    memory = bytearray(100)
    registered = pair.owner.register(memory)
    advert = registered.advertise()
    registered.release()
    with pytest.raises(ExtentLost) as caught:
        pair.to_owner.read_now(advert, bytearray(10), offset=20)
    facts = {"peer": "owner", "region": f"buffer-{advert.buffer:016x}", "offset": 20, "reason": "extent_lost"}
    assert caught.value.facts == facts
    transfer = pair.to_owner.read(advert, bytearray(10), offset=20)
    with pytest.raises(ExtentLost) as caught:
        transfer.wait()
    assert caught.value.facts == facts
    assert transfer.state == "failed"
    for _ in range(3):
        with pytest.raises(ExtentLost):
            transfer.result()


def test_finished_transfer_stays_finished(pair: Pair) -> None:
    memory = bytes_of(1 << 20)
    into = bytearray(1 << 20)
    with pair.owner.register(memory) as registered:
        transfer = pair.to_owner.read(registered.advertise(), into)
        assert transfer.wait(timeout=5) == 1 << 20
        transfer.cancel()
        for _ in range(3):
            assert transfer.poll()
            assert transfer.result() == 1 << 20
    assert into == memory.tobytes()


def test_many_transfers_are_awaited_in_several_loops(pair: Pair) -> None:
    memory = bytes_of(1 << 20)

    async def scenario(seed: int) -> None:
        advert = registered.advertise()
        buffers = [bytearray(1 + (index * 997 + seed) % 5000) for index in range(300)]
        reads = [pair.to_owner.read(advert, buffer, offset=index * 1000) for index, buffer in enumerate(buffers)]
        assert await asyncio.gather(*reads) == [len(buffer) for buffer in buffers]
        for index, buffer in enumerate(buffers):
            assert buffer == memory[index * 1000 :][: len(buffer)].tobytes()
        assert await reads[0] == len(buffers[0]), "a finished transfer cannot be awaited again"

    with pair.owner.register(memory) as registered:
        for seed in range(3):
            asyncio.run(scenario(seed))


def test_cancelled_task_cancels_its_transfer(pair: Pair) -> None:
    async def scenario() -> None:
        receive = pair.to_owner.recv(bytearray(10), tag=9)

        async def waiting() -> int:
            return await receive

        task = asyncio.ensure_future(waiting())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        with pytest.raises(Cancelled):
            await receive
        assert receive.state == "cancelled"

    asyncio.run(scenario())


def test_closed_event_loop_leaks_no_descriptor(pair: Pair) -> None:
    async def scenario() -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(pair.to_owner.recv(bytearray(10), tag=8), 0.001)

    def descriptors() -> int:
        gc.collect()
        return len(list(Path("/proc/self/fd").iterdir()))

    asyncio.run(scenario())
    before = descriptors()
    for _ in range(10):
        asyncio.run(scenario())
    assert descriptors() <= before + 1


def test_wait_timeout_does_not_end_transfer(pair: Pair) -> None:
    into = bytearray(10)
    receive = pair.to_owner.recv(into, tag=1)
    with pytest.raises(Busy):
        receive.wait(timeout=0.01)
    assert not receive.poll()
    pair.to_other.send(b"0123456789", tag=1).wait()
    assert receive.wait() == 10
    assert into == b"0123456789"


def test_unanswered_transfer_times_out(pair: Pair) -> None:
    receive = pair.to_owner.recv(bytearray(10), tag=2, timeout=0.05)
    send = pair.to_other.send(b"x", tag=3, timeout=0.05)
    with pytest.raises(TimedOut, match="something to be sent"):
        receive.wait(timeout=5)
    with pytest.raises(TimedOut, match="a receive to be posted"):
        send.wait(timeout=5)


def test_buffer_in_transfer_cannot_be_resized(pair: Pair) -> None:
    into = bytearray(10)
    receive = pair.to_owner.recv(into, tag=4)
    with pytest.raises(BufferError):
        into.extend(b"more")
    receive.cancel()
    with pytest.raises(Cancelled):
        receive.wait(timeout=5)
    into.extend(b"more")


def test_registered_buffer_cannot_be_resized(pair: Pair) -> None:
    memory = bytearray(10)
    registered = pair.owner.register(memory)
    with pytest.raises(BufferError):
        memory.extend(b"more")
    registered.release()
    registered.release()
    memory.extend(b"more")


def test_read_only_buffer_cannot_be_advertised_writable(pair: Pair) -> None:
    with pair.owner.register(b"constant") as registered:
        with pytest.raises(BadArgument, match="read-only"):
            registered.advertise()
        into = bytearray(8)
        pair.to_owner.read_now(registered.advertise(writable=False), into)
    assert into == b"constant"


def test_wrong_secret_and_unreachable_peer_differ() -> None:
    with Endpoint.listen(secret=SECRET, cluster_id=bytes(16)) as owner:
        with Endpoint.listen(secret=b"another", cluster_id=bytes(16)) as other, pytest.raises(WrongSecret):
            other.connect(owner.metadata)
        metadata = owner.metadata
    with Endpoint.listen(secret=SECRET) as other, pytest.raises(Unreachable):
        other.connect(metadata)


def test_transfer_with_closed_peer_fails(pair: Pair) -> None:
    with pair.owner.register(bytearray(10)) as registered:
        advert = registered.advertise()
        pair.to_owner.close()
        with pytest.raises(Closed):
            pair.to_owner.read_now(advert, bytearray(10))
        with pytest.raises(Closed):
            pair.to_owner.read(advert, bytearray(10))


def test_status_lists_peers_and_registrations(pair: Pair) -> None:
    memory = bytearray(1000)
    with pair.owner.register(memory) as whole, pair.owner.register(memoryview(memory)[100:200]) as inside:
        inside.advertise()
        status = pair.owner.status()
        assert (status.registrations, status.backings, status.adverts) == (2, 1, 1)
        assert [peer.transport for peer in status.peers]
        del whole


def test_invalid_argument_is_reported_by_name(pair: Pair) -> None:
    buffer = bytearray(100)
    with pair.owner.register(buffer) as memory:
        advert = memory.advertise()
        peer, into = pair.to_owner, bytearray(10)
        write_with: list[tuple[str, Callable[[], object]]] = [
            ("offset", lambda: peer.read_now(advert, into, offset=-1)),
            ("offset", lambda: peer.write(advert, into, offset=2**64)),
            ("timeout", lambda: peer.read(advert, into, timeout=-1)),
            ("timeout", lambda: pair.owner.accept(timeout=-1)),
            ("timeout", lambda: pair.owner.notifications(timeout=-1)),
            ("tag", lambda: peer.send(into, tag=-1)),
            ("tag", lambda: peer.recv(into, tag=2**64)),
            ("ttl", lambda: memory.advertise(ttl=-1)),
            ("offset", lambda: memory.advertise("0")),  # type: ignore[arg-type]
            ("size_bytes", lambda: memory.advertise(0, "5")),  # type: ignore[arg-type]
            ("size_bytes", lambda: pair.owner.allocate("5")),  # type: ignore[arg-type]
            ("port", lambda: pair.other.connect(("127.0.0.1", 65_536))),
            (r"\(host, port\)", lambda: pair.other.connect("127.0.0.1:80")),  # type: ignore[arg-type]
            (r"\(host, port\)", lambda: pair.other.connect(None)),  # type: ignore[arg-type]
            (r"\(advert, offset, buffer\)", lambda: peer.readv_now([(advert, 0)])),  # type: ignore[list-item]
            (r"\(advert, offset, buffer\)", lambda: peer.readv_now(None)),  # type: ignore[arg-type]
            ("part 1", lambda: peer.readv_now([(advert, 0, into), (advert, -1, bytearray(1))])),
            ("part 0", lambda: peer.writev([(None, 0, into)])),  # type: ignore[list-item]
        ]
        for field, call in write_with:
            with pytest.raises(BadArgument, match=field):
                call()
        with pytest.raises(OutOfRange, match="100 bytes"):
            memory.advertise(200)


def test_peer_keeps_its_endpoint_alive(pair: Pair) -> None:
    with pair.owner.register(bytearray(b"hello")) as memory:
        peer = Endpoint.listen(secret=SECRET, transport="tcp").connect(pair.owner.metadata)
        gc.collect()
        into = bytearray(5)
        peer.read_now(memory.advertise(), into)
        assert into == b"hello"


def descriptors() -> int:
    return sum(1 for _ in Path("/proc/self/fd").iterdir())


def test_unreferenced_peer_is_closed_after_its_transfers(pair: Pair) -> None:
    into, before = bytearray(5), descriptors()
    receive = pair.other.connect(pair.owner.metadata).recv(into, tag=9)
    back = pair.owner.accept(timeout=2)
    assert back is not None
    gc.collect()
    assert back.send(b"hello", tag=9).wait() == receive.wait() == 5
    del receive, back
    for _ in range(50):
        pair.other.connect(pair.owner.metadata).notify(b"hello").wait()
    gc.collect()
    deadline = time.monotonic() + 10
    while descriptors() > before + 20 and time.monotonic() < deadline:
        time.sleep(0.05)
    assert descriptors() <= before + 20


def test_finished_transfers_release_their_buffers(pair: Pair) -> None:
    with pair.owner.register(bytearray(1 << 20)) as memory:
        advert, alive = memory.advertise(), []
        for _ in range(60):
            into = np.zeros(1 << 20, np.uint8)
            alive.append(weakref.ref(into))
            pair.to_owner.read(advert, into)
            del into
            while pair.other.status().transfers:
                time.sleep(0.001)
    assert sum(one() is not None for one in alive) <= 33


def test_closed_endpoint_registers_nothing() -> None:
    endpoint = Endpoint.listen(secret=SECRET)
    endpoint.close()
    with pytest.raises(Closed):
        endpoint.register(bytearray(10))


@pytest.mark.parametrize("everywhere", ["0.0.0.0", "::"])
def test_metadata_of_wildcard_address_is_reachable(everywhere: str) -> None:
    try:
        owner = Endpoint.listen(secret=SECRET, host=everywhere)
    except NotSupported:
        pytest.skip("this machine has no IPv6")
    with owner, Endpoint.listen(secret=SECRET) as other:
        facts = Metadata.decode(owner.metadata)
        assert facts.host != everywhere
        assert other.connect(owner.metadata).incarnation == owner.incarnation


def test_invalid_port_and_size_are_refused(pair: Pair) -> None:
    with pytest.raises(BadArgument, match="a port is a whole number from 0 to 65535"):
        Endpoint.listen(secret=SECRET, port=65_536)
    with pytest.raises(BadArgument, match="size_bytes is a whole number"):
        pair.owner.allocate(2**64)
