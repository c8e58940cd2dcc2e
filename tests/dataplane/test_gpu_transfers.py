"""Transfers of GPU memory, on the driver double where there is no GPU."""

import asyncio
import os
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from harness.gpu.driver import DlpackArray, Driver, GpuArray
from harness.gpu.launcher import HEAD_BYTES
from tests.dataplane.test_gpu_text import random_block
from tests.dataplane.test_unpack import SIZE, SharedMemory
from tests.net_plugins import prepare
from tests.process.deployment.test_environment_pages import block as documented_block
from weft import uccl
from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.endpoint_metadata import Metadata
from weft.dataplane.gpu import GpuReader, GpuUnpack
from weft.model.errors import BadArgument, Cancelled, NotSupported, OutOfRange, TimedOut

SECRET = b"the secret of these tests"
KINDS = [("gpu", "gpu"), ("gpu", "cpu"), ("cpu", "gpu")]
SIZES = [8, 4096, 70_001, (5 << 20) + 3]


@pytest.fixture(params=[None, "tcp", "tcpx"], ids=["neighbours", "tcp", "tcpx"])
def connection(request: pytest.FixtureRequest) -> Iterator[tuple[Endpoint, Peer, Peer]]:
    prepare(request, request.param)

    def endpoint(name: str) -> Endpoint:
        return Endpoint.listen(secret=SECRET, name=name, transport=request.param)

    with endpoint("owner") as owner, endpoint("other") as other:
        to_owner = other.connect(owner.metadata)
        to_other = owner.accept(timeout=2)
        assert to_other is not None
        yield owner, to_owner, to_other


def content_of(size: int, seed: int = 1) -> bytes:
    return np.random.default_rng(seed).integers(0, 256, size, np.uint8).tobytes()


def memory(driver: Driver, kind: str, content: bytes | int, device: int = 0) -> Any:
    return GpuArray(driver, content, device) if kind == "gpu" else bytearray(content)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(("theirs", "ours"), KINDS)
def test_transfers_of_gpu_memory(
    driver: Driver, connection: tuple[Endpoint, Peer, Peer], theirs: str, ours: str, size: int
) -> None:
    owner, to_owner, to_other = connection
    content = [content_of(size, seed) for seed in range(4)]
    shared, local = memory(driver, theirs, content[0]), memory(driver, ours, size)
    with owner.register(shared) as registered:
        advert = registered.advertise()
        assert advert.size_bytes == size
        assert to_owner.read_now(advert, local) == size
        assert bytes(local) == content[0]
        assert to_owner.write_now(advert, memory(driver, ours, content[1])) == size
        assert bytes(shared) == content[1]
        assert asyncio.run(awaited(to_owner.write(advert, memory(driver, ours, content[2])))) == size
        assert to_owner.read(advert, local).wait() == size
        assert bytes(local) == content[2]
    received = to_other.recv(shared, tag=5)
    to_owner.send(memory(driver, ours, content[3]), tag=5).wait()
    assert received.wait() == size
    assert bytes(shared) == content[3]


async def awaited(transfer: Any) -> int:
    return int(await transfer)


@pytest.mark.parametrize(("theirs", "ours"), KINDS)
@pytest.mark.parametrize("longest", [40, 9_000, 200_000])
def test_vector_transfers_of_gpu_memory(
    driver: Driver, connection: tuple[Endpoint, Peer, Peer], theirs: str, ours: str, longest: int
) -> None:
    owner, to_owner, _ = connection
    random = np.random.default_rng(longest)
    lengths = [int(length) for length in random.integers(1, longest, 60)]
    offsets = np.concatenate([[3], np.cumsum([length + int(random.integers(0, 9)) for length in lengths]) + 3])
    size = int(offsets[-1]) + 5
    content = content_of(size)
    shared, local = memory(driver, theirs, content), memory(driver, ours, b"\xee" * size)
    order = [int(index) for index in random.permutation(len(lengths))]

    def parts(memory: Any) -> list[Any]:
        whole = memory if isinstance(memory, GpuArray) else memoryview(memory)
        cut = whole.part if isinstance(whole, GpuArray) else lambda start, length: whole[start : start + length]
        return [cut(int(offsets[index]), lengths[index]) for index in order]

    expected = bytearray(b"\xee" * size)
    for index in order:
        span = slice(int(offsets[index]), int(offsets[index]) + lengths[index])
        expected[span] = content[span]
    with owner.register(shared) as registered:
        advert = registered.advertise()
        items = [(advert, int(offsets[index]), part) for index, part in zip(order, parts(local), strict=True)]
        assert to_owner.readv_now(items) == sum(lengths)
        assert bytes(local) == expected
        shared_before = bytearray(b"\xaa" * size)
        to_owner.write_now(advert, shared_before)
        assert to_owner.writev(items).wait() == sum(lengths)
        for index in order:
            span = slice(int(offsets[index]), int(offsets[index]) + lengths[index])
            shared_before[span] = content[span]
        assert bytes(shared) == shared_before


def test_fragments_match_cpu_unpack(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    random = np.random.default_rng(7)
    for _ in range(25):
        block, bounce = random_block(random)
        fragments = list(struct.iter_unpack("<IIQ", block.encode()[HEAD_BYTES:]))
        if not fragments:
            continue
        expected = bytearray(b"\xee" * block.target_bytes)
        block.unpack(bounce, expected)
        target = GpuArray(driver, b"\xee" * block.target_bytes)
        with owner.register(GpuArray(driver, bounce)) as registered:
            advert = registered.advertise()
            to_owner.readv_now([(advert, source, target.part(at, length)) for source, length, at in fragments])
        assert bytes(target) == expected


def test_notification_carries_gpu_memory(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    to_owner.notify(b"weights", GpuArray(driver, b"from a GPU")).wait()
    [notification] = owner.notifications(timeout=2)
    assert (notification.name, notification.content) == (b"weights", b"from a GPU")


def test_transfer_waits_for_tensors_stream(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, to_other = connection
    stream, free = driver.stream(), threading.Event()
    busy = GpuArray(driver, bytes(4096), stream=stream)
    kept = driver.submit(stream, lambda: bool(free.wait(10)))
    driver.fill(busy, 7, stream)
    into = bytearray(4096)
    with owner.register(into) as registered:
        advert = registered.advertise()
        written = to_owner.write(advert, busy)
        received = to_other.recv(into, tag=1)
        sent = to_owner.send(busy, tag=1)
        late, cancelled = to_owner.write(advert, busy, timeout=0.05), to_owner.write(advert, busy)
        cancelled.cancel()
        with pytest.raises(TimedOut):
            late.wait()
        with pytest.raises(Cancelled):
            cancelled.wait()
        # Other memory of the same GPU is not delayed.
        assert to_owner.write_now(advert, GpuArray(driver, b"quick")) == 5
        assert not written.poll()
        assert not sent.poll()
        free.set()
        written.wait()
        sent.wait()
        received.wait()
    assert into == b"\x07" * 4096
    del kept


def test_several_gpus_are_used_from_threads(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    if driver.devices < 2:
        pytest.skip("this machine has one GPU")
    shared = [GpuArray(driver, content_of(100_000, device), device) for device in (0, 1)]
    adverts = [owner.register(one).advertise() for one in shared]
    wrong: list[int] = []

    def move(number: int) -> None:
        device = number % 2
        local = GpuArray(driver, 100_000, 1 - device)
        to_owner.read_now(adverts[device], local)
        # One vector transfer with parts on both GPUs and on the host.
        halves = GpuArray(driver, 5_000, 0), GpuArray(driver, 5_000, 1), bytearray(5_000)
        to_owner.readv_now([(adverts[device], 5_000 * index, half) for index, half in enumerate(halves)])
        content = content_of(100_000, device)
        if bytes(local) != content or b"".join(map(bytes, halves)) != content[:15_000]:
            wrong.append(number)

    threads = [threading.Thread(target=move, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert wrong == []


def test_unusable_gpu_memory_is_refused(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection

    class Described:
        def __init__(self, **face: object) -> None:
            whole = GpuArray(driver, 64)
            self.whole, self.__cuda_array_interface__ = whole, {**whole.__cuda_array_interface__, **face}

    with pytest.raises(BadArgument, match="not contiguous"):
        owner.register(Described(shape=(4, 4), strides=(8, 1)))
    with pytest.raises(NotSupported, match="not in the memory of a GPU"):
        owner.register(Described(data=(4096, False)))
    constant = GpuArray(driver, 64)
    with pytest.raises(BadArgument, match="read-only"):
        to_owner.recv(Described(data=(constant.address, True)))


def test_released_gpu_memory_can_be_freed(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    for _ in range(20):
        shared = GpuArray(driver, content_of(3 << 20))
        with owner.register(shared) as registered:
            reading = to_owner.read(registered.advertise(), GpuArray(driver, 3 << 20))
            reading.cancel()
        shared.free()
        time.sleep(0)


@pytest.mark.parametrize("connection", ["tcp"], indirect=True)
def test_only_small_parts_use_kernel(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    if not driver.is_double:
        pytest.skip("a GPU's driver does not count launches")
    owner, to_owner, _ = connection
    shared, into = GpuArray(driver, content_of(1 << 20)), GpuArray(driver, 1 << 20)
    with owner.register(shared) as registered:
        advert = registered.advertise()
        before = driver.launches
        to_owner.read_now(advert, into)
        to_owner.readv_now([(advert, start, into.part(start, 200_000)) for start in range(0, 1 << 19, 200_000)])
        assert driver.launches == before
        to_owner.readv_now([(advert, start, into.part(start, 100)) for start in range(0, 4_000, 200)])
        assert driver.launches == before + 2, "not one launch at the owner and one here"


def test_gpu_memory_is_registered_by_address(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    shared, into = GpuArray(driver, b"by address"), bytearray(10)
    registered = owner.register_address(shared.address, shared.size)
    to_owner.read_now(registered.advertise(), into)
    registered.release()
    assert into == b"by address"


def test_uccl_calls_accept_gpu_pointers(driver: Driver) -> None:
    with uccl.Endpoint(0, 1, secret=SECRET) as owner, uccl.Endpoint(0, 1, secret=SECRET) as other:
        shared, local = GpuArray(driver, content_of(70_000)), GpuArray(driver, 70_000)
        known, to_owner = other.add_remote_endpoint(owner.get_metadata())
        registered, theirs = owner.reg(shared.address, shared.size)
        also, ours = other.reg(local.address, local.size)
        assert known
        assert registered
        assert also
        advertised, item = owner.advertise(theirs, shared.address, shared.size)
        assert advertised
        assert other.read(to_owner, ours, local.address, local.size, item)
        assert bytes(local) == content_of(70_000)
        changed = GpuArray(driver, content_of(70_000, 2))
        begun, transfer = other.transfer(
            to_owner, "write", other.register_memory([changed]), owner.register_memory([shared])
        )
        assert begun
        while other.poll_async(transfer) == (True, False):
            time.sleep(0)
        assert bytes(shared) == content_of(70_000, 2)


def test_endpoint_checks_expected_gpu(driver: Driver) -> None:
    with pytest.raises(NotSupported, match="no GPU 99 on this machine; its GPUs are 0"):
        Endpoint.listen(secret=SECRET, gpu=99)
    with Endpoint.listen(secret=SECRET, gpu=0) as owner, Endpoint.listen(secret=SECRET, gpu=0) as other:
        metadata = Metadata.decode(owner.metadata)
        assert metadata.device == "0"
        other.connect(owner.metadata).close()
        wrong = Metadata(host=metadata.host, port=metadata.port, device="1")
        with pytest.raises(OutOfRange, match="shares GPU 0, not GPU 1"):
            other.connect(wrong.encode())


def test_uccl_endpoint_names_its_gpu(driver: Driver) -> None:
    for number, device in ((driver.devices - 1, str(driver.devices - 1)), (driver.devices, ""), (None, "")):
        with uccl.Endpoint(number, secret=SECRET) as endpoint:
            assert endpoint.parse_metadata(endpoint.get_metadata())[2] == device


def test_dlpack_tensor_on_gpu_is_transferred(driver: Driver, connection: tuple[Endpoint, Peer, Peer]) -> None:
    owner, to_owner, _ = connection
    device = driver.devices - 1
    stream, free = driver.stream(device), threading.Event()
    busy = GpuArray(driver, bytes(64), device=device)
    kept = driver.submit(stream, lambda: bool(free.wait(10)), device=device)
    driver.fill(busy, 7, stream)
    into = bytearray(64)
    with owner.register(into) as registered:
        written = to_owner.write(registered.advertise(), DlpackArray(driver, busy, stream))
        assert not written.poll()
        free.set()
        written.wait()
    assert into == b"\x07" * 64
    del kept


def test_peers_may_read_a_tensor_after_a_kernel_has_failed(
    driver: Driver, connection: tuple[Endpoint, Peer, Peer]
) -> None:
    if not driver.is_double:
        pytest.skip("a failed kernel would end the use of this GPU for the other tests")
    owner, to_owner, _ = connection
    into = bytearray(4096)
    with owner.register(GpuArray(driver, b"x" * 4096)) as registered:
        advert = registered.advertise()
        driver.fail_kernel(failed=True)
        try:
            to_owner.read_now(advert, into)
        finally:
            driver.fail_kernel(failed=False)
    assert into == b"x" * 4096


class TorchTensor(DlpackArray):
    """A tensor that is shared only while its GPU is the current one, as in torch/_tensor.py."""

    current = 0

    def __dlpack__(self, *, stream: int | None = None) -> object:
        if self._array.device != TorchTensor.current:
            raise BufferError("Can't export tensors on a different CUDA device index")
        return super().__dlpack__(stream=stream)


@contextmanager
def current_gpu(number: int) -> Iterator[None]:
    """torch.cuda.device"""
    before, TorchTensor.current = TorchTensor.current, number
    try:
        yield
    finally:
        TorchTensor.current = before


def test_torch_tensor_on_another_gpu_is_registered(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    if driver.devices < 2:
        pytest.skip("this machine has one GPU")
    torch = SimpleNamespace(Tensor=TorchTensor, cuda=SimpleNamespace(device=current_gpu))
    monkeypatch.setitem(sys.modules, "torch", torch)  # type: ignore[arg-type]
    tensor = TorchTensor(driver, GpuArray(driver, b"x" * 4096, device=1), driver.stream(1))
    with Endpoint.listen(secret=SECRET, name="one") as endpoint, endpoint.register(tensor):
        assert TorchTensor.current == 0, "the program's own choice is back"


def test_only_used_gpus_get_a_context(cuda_double: Path) -> None:
    """A context takes some hundred MiB of a GPU, which another process may have for itself."""
    program = (
        "import ctypes, os\n"
        "from harness.gpu.driver import Driver, GpuArray\n"
        "from weft.dataplane.endpoint import Endpoint\n"
        "memory = GpuArray(Driver(), b'x' * 4096, device=1)\n"
        "with Endpoint.listen(secret=b's' * 32, name='one') as endpoint, endpoint.register(memory):\n"
        "    print(ctypes.CDLL(os.environ['WEFT_CUDA_LIBRARY']).weft_double_opened())\n"
    )
    environment = {**os.environ, "WEFT_CUDA_LIBRARY": str(cuda_double)}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60)
    assert done.stdout.strip() == "2", done.stderr


@pytest.mark.parametrize("bounce_bytes", [1 << 16, 16 << 20])
def test_documented_reader_fills_device_memory(driver: Driver, bounce_bytes: int) -> None:
    with closing(SharedMemory()) as shared, closing(shared.connect(bounce_bytes)) as connection:
        handle, size = connection.open_advert(shared.advert)
        given = {"connection": connection, "handle": handle, "tensor": GpuArray(driver, size)}
        exec(documented_block("reference/transfers.md", "python", "GpuReader"), given)
        assert bytes(given["tensor"]) == shared.content.tobytes()


def test_reader_checks_the_range_and_waits_for_the_targets_stream(driver: Driver) -> None:
    stream, free = driver.stream(), threading.Event()
    target = GpuArray(driver, bytes(8192), stream=stream)
    with closing(SharedMemory()) as shared, closing(shared.connect(4096)) as connection:
        handle, _ = connection.open_advert(shared.advert)
        reader = GpuReader(connection, GpuUnpack())
        with pytest.raises(OutOfRange):
            reader.read(handle, SIZE - 5000, target)
        assert bytes(target) == bytes(8192)
        kept = driver.submit(stream, lambda: bool(free.wait(10)))
        with pytest.raises(TimedOut):
            reader.read(handle, 7, target, timeout=0.1)
        free.set()
        assert reader.read(handle, 7, target) == 8192
        assert bytes(target) == shared.content[7:8199].tobytes()
        del kept
