"""Unpacking on a GPU: one kernel gathers the fragments of a bounce buffer into device memory.

    unpack = GpuUnpack()
    with GpuReader(connection, unpack) as reader:       # a `BounceConnection`
        reader.read(handle, 0, tensor)                  # anything with `__cuda_array_interface__`

The kernel is the CUDA C file `unpack.cu` beside this module, compiled for the installed device on first use. It needs
`pip install cuda-core nvidia-cuda-nvrtc` to compile and a driver to run; the rest of Weft needs neither.
docs/reference/transfers.md says what was tested on which hardware.
"""

import ctypes
import importlib
import sys
import time
from collections import deque
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

from weft._native import BounceConnection, UnpackBlock
from weft.model.constants import transfer_ms_max
from weft.model.durations import milliseconds_of
from weft.model.errors import BadArgument, NotSupported, TimedOut
from weft.runtime.closing import Closeable

TEXT: Final = Path(__file__).with_name("unpack.cu")
HEAD_BYTES: Final = 64
"""The head of a block, before its fragments."""
TILE_BYTES: Final = 4096
"""How much of a fragment one warp moves."""
THREADS: Final = 256
"""Threads of a block. Its eight warps share nothing, so any multiple of 32 would work."""
WARPS: Final = THREADS // 32
_LEGACY_STREAM: Final = 1
"""The handle of the default stream (CU_STREAM_LEGACY)."""
GRID_MAX: Final = 128
"""Most blocks of a launch: four on each of 32 multiprocessors. A network delivers a fortieth of what a whole GPU can
gather, so the rest is left to computations.
"""


@cache
def compile_unpack(architecture: str) -> bytes:
    """Compile the kernel for `architecture` ("sm_90") to a cubin; needs no GPU. Raises `NotSupported` without the
    extra.
    """
    core = _core()
    try:
        options = core.ProgramOptions(arch=architecture, std="c++17")
        return bytes(core.Program(TEXT.read_text(encoding="ascii"), "c++", options).compile("cubin").code)
    except Exception as error:
        raise NotSupported(f"unpack.cu does not compile for {architecture}: {error}") from error


class Gathering:
    """A running launch. Its bounce slots can be returned once it is done."""

    def __init__(self, event: Any, keep: object, counter: Any) -> None:
        self._event = event
        self._keep = keep
        self._counter = counter

    @property
    def done(self) -> bool:
        """Whether all bytes are in the target."""
        return bool(self._event.is_done)

    @property
    def refused(self) -> int:
        """Fragments that the kernel found outside its memory, known once it is done. Checked blocks have none."""
        return int.from_bytes(self._counter, "little")

    def wait(self, *, timeout: float | None = None) -> None:
        """Wait until it is done. Raises `TimedOut`, and `BadArgument` if fragments were refused."""
        timeout_ms = milliseconds_of(timeout, transfer_ms_max(0), "timeout")
        deadline = time.monotonic() + timeout_ms / 1000
        while not self.done:
            if time.monotonic() > deadline:
                raise TimedOut(f"the GPU did not gather a block within {timeout_ms} ms; is it hung?")
            time.sleep(0)
        if self.refused:
            raise BadArgument(f"the GPU rejected {self.refused} fragments: they are out of bounds")


class GpuUnpack:
    """The unpack kernel, loaded on one device, with its own stream.

    Args:
        device: The GPU's number.
        grid_max: The most thread blocks of one launch.

    Raises:
        NotSupported: There is no such GPU, or the `gpu` extra is not installed.
    """

    def __init__(self, device: int = 0, grid_max: int = GRID_MAX) -> None:
        core = _core()
        try:
            self._device = core.Device(device)
            self._device.set_current()
            self._stream = self._device.create_stream()
            major, minor = self._device.compute_capability
        except Exception as error:
            raise NotSupported(f"there is no GPU {device} to unpack with: {error}") from error
        architecture = f"sm_{major}{minor}"
        code = core.ObjectCode.from_cubin(compile_unpack(architecture), name="weft_unpack")
        self._kernel = code.get_kernel("weft_unpack")
        self._pinned = core.LegacyPinnedMemoryResource()
        self._grid_max = grid_max
        self.architecture = architecture

    @property
    def stream(self) -> Any:
        """The stream of the launches, so that other work can be ordered after them."""
        return self._stream

    def follow(self, stream: int | None) -> None:
        """Make later launches wait for the work submitted to `stream` so far, if there is a stream."""
        if stream is None:
            return
        driver = _driver()
        event = _check(driver.cuEventCreate(driver.CUevent_flags.CU_EVENT_DISABLE_TIMING), "creating an event")
        try:
            _check(driver.cuEventRecord(event, stream), "recording an event on the tensor's stream")
            _check(driver.cuStreamWaitEvent(self._stream.handle, event, 0), "waiting for the tensor's stream")
        finally:
            # The driver frees it after both streams have passed it.
            _check(driver.cuEventDestroy(event), "releasing an event")

    def launch(
        self, blocks: Sequence[UnpackBlock], bounce: int, bounce_bytes: int, target: int, target_bytes: int
    ) -> Gathering:
        """Gather `blocks` in one launch. All must have the same bounce buffer and target, given by their device
        addresses.
        """
        for block in blocks:
            if block.bounce_bytes != bounce_bytes or block.target_bytes != target_bytes:
                raise BadArgument("a block was checked against different memory")
        if bounce % 16:
            raise BadArgument("bounce must be aligned to 16 bytes, because the kernel reads units of 16 bytes")
        fragments = b"".join(block.encode()[HEAD_BYTES:] for block in blocks)
        count = len(fragments) // 16
        longest = max((block.longest for block in blocks), default=0)
        tiles = max(1, -(-longest // TILE_BYTES))
        core, numpy = _core(), importlib.import_module("numpy")
        # A CUDA context is current only in the thread that selected it, and this may be another one.
        self._device.set_current()
        # Fragments and the counter are in pinned memory, which the kernel accesses directly. For 32 KiB that are read
        # once, this is faster than a copy before the launch.
        pinned = self._pinned.allocate(max(16, len(fragments)) + 16, stream=self._stream)
        room = _bytes_at(int(pinned.handle), pinned.size)
        room[:16] = bytes(16)
        room[16 : 16 + len(fragments)] = fragments
        if count:
            config = core.LaunchConfig(grid=min(self._grid_max, -(-count * tiles // WARPS)), block=THREADS)
            core.launch(
                self._stream,
                config,
                self._kernel,
                int(pinned.handle) + 16,
                numpy.uint32(count),
                numpy.uint32(tiles),
                bounce,
                numpy.uint64(bounce_bytes),
                target,
                numpy.uint64(target_bytes),
                int(pinned.handle),
            )
        return Gathering(self._stream.record(), pinned, room[:4])

    def fill_zero(self, target: int, target_bytes: int) -> None:
        """Fill the target with zeros, in order with the launches."""
        _check(_driver().cuMemsetD8Async(target, 0, target_bytes, self._stream.handle), "filling with zeros")


class GpuReader(Closeable):
    """Reads from a `BounceConnection` directly into device memory. For one thread at a time.

    The bounce buffer is registered with the driver, and the kernel gathers from it across the bus, without a second
    copy.

    Args:
        connection: The connection to the sender.
        unpack: The kernel that gathers the fragments.

    Raises:
        NotSupported: The driver cannot register the bounce buffer.
    """

    def __init__(self, connection: BounceConnection, unpack: GpuUnpack) -> None:
        self._connection = connection
        self._unpack = unpack
        driver = _driver()
        address, size = connection.bounce_address, connection.bounce_bytes
        mapped = driver.CU_MEMHOSTREGISTER_DEVICEMAP
        _check(driver.cuMemHostRegister(address, size, mapped), "registering the bounce buffer")
        self._bounce = int(_check(driver.cuMemHostGetDevicePointer(address, 0), "mapping the bounce buffer"))
        self._abandoned: list[Gathering] = []
        self._open = True

    def read(self, handle: int, offset: int, target: object, *, timeout: float | None = None) -> int:
        """Fill device memory from the sender's buffer, and return its size in bytes.

        Args:
            handle: The sender's buffer, as opened on the connection.
            offset: Where to start in that buffer, in bytes.
            target: An object with `__cuda_array_interface__`, or an address and a size.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            BadArgument: The target is not writable, contiguous device memory.
            OutOfRange: The range is outside the sender's buffer.
            TimedOut: The sender or the GPU missed the deadline.
        """
        address, size = device_memory(target)
        # Without this, an earlier kernel that still writes to the tensor could overwrite the gathered bytes.
        self._unpack.follow(stream_of(target))
        timeout_ms = milliseconds_of(timeout, transfer_ms_max(size), "timeout")
        deadline = time.monotonic() + timeout_ms / 1000

        def rest_ms() -> int:
            return max(1, int((deadline - time.monotonic()) * 1000))

        coming = self._connection.begin_read(handle, offset, size, timeout_ms)
        held: deque[tuple[int, Gathering]] = deque()
        if coming == 0:
            self._unpack.fill_zero(address, size)
            self._unpack.launch([], self._bounce, self._connection.bounce_bytes, address, size).wait(
                timeout=rest_ms() / 1000
            )
            return size
        at = 0
        try:
            while at < coming:
                taken = self._connection.take(at, size, rest_ms())
                if taken is None:
                    # The bounce buffer is full; the peer waits until the oldest block is gathered.
                    self._finish(held, rest_ms())
                    continue
                slot, block = taken
                held.append(
                    (slot, self._unpack.launch([block], self._bounce, self._connection.bounce_bytes, address, size))
                )
                at += block.total_bytes
                while held and held[0][1].done:
                    self._finish(held, rest_ms())
            while held:
                self._finish(held, rest_ms())
        except BaseException:
            # The GPU may still read blocks that were not finished. So nothing may be received over them, and the reader
            # keeps the memory of these launches.
            self._connection.close()
            self._abandoned.extend(gathering for _, gathering in held)
            raise
        return size

    def _finish(self, held: deque[tuple[int, Gathering]], timeout_ms: int) -> None:
        slot, gathering = held[0]
        gathering.wait(timeout=timeout_ms / 1000)
        self._connection.give_back(slot)
        held.popleft()

    def close(self) -> None:
        """Unregister the bounce buffer. Closing twice is harmless."""
        if self._open:
            self._open = False
            _check(_driver().cuMemHostUnregister(self._connection.bounce_address), "releasing the bounce buffer")


def device_memory(target: object) -> tuple[int, int]:
    """Address and size of contiguous, writable device memory. Raises `BadArgument` for anything else."""
    if isinstance(target, tuple):
        address, size = target
        return int(address), int(size)
    face = getattr(target, "__cuda_array_interface__", None)
    if not isinstance(face, dict):
        raise BadArgument("the target is not device memory; pass an object with __cuda_array_interface__")
    address, readonly = face["data"]
    if readonly:
        raise BadArgument("the target is read-only; pass writable memory")
    return int(address), contiguous_bytes(face)


def contiguous_bytes(face: dict[str, Any]) -> int:
    """The size of the memory that a `__cuda_array_interface__` describes. Raises `BadArgument` if it has gaps."""
    expected = int(face["typestr"][2:])
    strides = face.get("strides") or (None,) * len(face["shape"])
    for extent, stride in zip(reversed(face["shape"]), reversed(strides), strict=True):
        if extent > 1 and stride not in (None, expected):
            raise BadArgument("this tensor is not contiguous; pass a contiguous copy, or its contiguous parts")
        expected *= extent
    return expected


def stream_of(target: object) -> int | None:
    """The handle of the stream on which earlier work on the target runs; None when there is nothing to wait for.

    `__cuda_array_interface__` names it since version 3. For older versions and torch it is the current stream.
    """
    face = getattr(target, "__cuda_array_interface__", None)
    if not isinstance(face, dict):
        return None
    if "stream" in face:
        stream = face["stream"]
        return None if stream is None else int(stream)
    torch = sys.modules.get("torch")
    if torch is not None and isinstance(target, torch.Tensor):
        return int(torch.cuda.current_stream(target.device).cuda_stream)
    return _LEGACY_STREAM


def _bytes_at(address: int, size: int) -> memoryview:
    return memoryview((ctypes.c_ubyte * size).from_address(address)).cast("B")


@cache
def _core() -> Any:
    for name in ("cuda.core", "cuda.core.experimental"):
        try:
            module = importlib.import_module(name)
        except ImportError:
            continue
        if hasattr(module, "Program") and hasattr(module, "launch"):
            return module
    raise NotSupported("GPU unpack needs cuda-core and NVRTC; pip install cuda-core nvidia-cuda-nvrtc")


@cache
def _driver() -> Any:
    try:
        return importlib.import_module("cuda.bindings.driver")
    except ImportError as error:
        raise NotSupported("GPU unpack needs cuda-bindings; pip install cuda-bindings") from error


def _check(result: Any, doing: str) -> Any:
    """The result of a driver call without its status. Raises `NotSupported` with the driver's error name."""
    status, *values = result
    if int(status) != 0:
        raise NotSupported(f"{doing}: the driver returned {getattr(status, 'name', status)}")
    return values[0] if values else None
