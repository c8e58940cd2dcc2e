"""Compiles `unpack.cu` with NVRTC and launches it directly, for its tests and its benchmark. Needs the extra `gpu`."""

import ctypes
import importlib
import time
from collections.abc import Sequence
from functools import cache
from typing import Any, Final

from weft._native import UnpackBlock
from weft.dataplane.gpu import TEXT
from weft.model.errors import BadArgument, NotSupported, TimedOut

HEAD_BYTES: Final = 64
"""The head of a block, before its fragments."""
TILE_BYTES: Final = 4096
"""How much of a fragment one warp moves."""
THREADS: Final = 256
"""Threads of a block. Its eight warps share nothing, so any multiple of 32 would work."""
WARPS: Final = THREADS // 32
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

    def wait(self, *, timeout: float = 30.0) -> None:
        """Wait until it is done. Raises `TimedOut`, and `BadArgument` if fragments were refused."""
        deadline = time.monotonic() + timeout
        while not self.done:
            if time.monotonic() > deadline:
                raise TimedOut(f"the GPU did not gather a block within {timeout:g} s; is it hung?")
            time.sleep(0)
        if self.refused:
            raise BadArgument(f"the GPU rejected {self.refused} fragments: they are out of bounds")


class Launcher:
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
        space = bytes_at(int(pinned.handle), pinned.size)
        space[:16] = bytes(16)
        space[16 : 16 + len(fragments)] = fragments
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
        return Gathering(self._stream.record(), pinned, space[:4])


def bytes_at(address: int, size: int) -> memoryview:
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
