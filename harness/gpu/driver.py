"""GPU memory for tests, through CUDA's driver: a GPU's where there is one, otherwise that of the driver double."""

import ctypes
import os
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self

from weft.dataplane.gpu import TEXT

HERE: Final = Path(__file__).parent
VARIABLE: Final = "WEFT_CUDA_LIBRARY"
_new_capsule = ctypes.pythonapi.PyCapsule_New
_new_capsule.restype, _new_capsule.argtypes = ctypes.py_object, (ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)
_HOST_FUNCTION = ctypes.CFUNCTYPE(None, ctypes.c_void_p)


def build_double(folder: Path) -> Path:
    """Compile the driver double, with the kernel's text in it."""
    built = folder / "libcuda_double.so"
    flags = ["-O2", "-g", "-shared", "-fPIC", "-pthread", "-std=gnu23", "-Wall", "-Wextra", "-Werror"]
    command = ["cc", *flags, "-Wno-unknown-pragmas", f'-DUNPACK_TEXT="{TEXT}"', str(HERE / "cuda_double.c")]
    subprocess.run([*command, "-o", str(built)], check=True, timeout=60)
    return built


class Driver:
    """The driver's functions, called with the context of one GPU."""

    def __init__(self, library: str | None = None) -> None:
        self._library = ctypes.CDLL(library or os.environ.get(VARIABLE) or "libcuda.so.1")
        self.call("cuInit", 0)

    def call(self, name: str, *arguments: object) -> None:
        status = getattr(self._library, name)(*arguments)
        assert status == 0, f"{name} returned {status}"

    def on(self, device: int, name: str, *arguments: object) -> None:
        """Call a function with the context of `device`."""
        context = ctypes.c_void_p()
        self.call("cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
        self.call("cuCtxPushCurrent_v2", context)
        try:
            self.call(name, *arguments)
        finally:
            self.call("cuCtxPopCurrent_v2", None)

    @property
    def devices(self) -> int:
        """How many GPUs there are."""
        count = ctypes.c_int()
        self.call("cuDeviceGetCount", ctypes.byref(count))
        return count.value

    @property
    def is_double(self) -> bool:
        """Whether this is the double, which also counts calls."""
        return hasattr(self._library, "weft_double_faults")

    @property
    def faults(self) -> int:
        """Wrong calls that the double found."""
        return int(self._library.weft_double_faults()) if self.is_double else 0

    @property
    def launches(self) -> int:
        """Kernels that the double ran."""
        return int(self._library.weft_double_launches())

    def used_bytes(self, device: int = 0) -> int:
        """The memory that is allocated on a device of the double."""
        self._library.weft_double_used.restype = ctypes.c_uint64
        return int(self._library.weft_double_used(device))

    def fail_kernel(self, *, failed: bool) -> None:
        """Have the double answer as after a failed kernel, or again as before."""
        self._library.weft_double_fail_kernel(int(failed))

    def stream(self, device: int = 0) -> int:
        made = ctypes.c_void_p()
        self.on(device, "cuStreamCreate", ctypes.byref(made), 1)
        assert made.value is not None
        return made.value

    def submit(self, stream: int, work: Callable[[], None], device: int = 0) -> object:
        """Make a stream call `work`. The caller must keep the result until it has run."""
        function = _HOST_FUNCTION(lambda _: work())
        self.on(device, "cuLaunchHostFunc", ctypes.c_void_p(stream), function, None)
        return function

    def fill(self, array: "GpuArray", value: int, stream: int) -> None:
        """Fill an array on a stream, as a kernel would, without waiting."""
        address, size = ctypes.c_uint64(array.address), ctypes.c_size_t(array.size)
        self.on(array.device, "cuMemsetD8Async", address, value, size, ctypes.c_void_p(stream))


class GpuArray:
    """Bytes in a GPU's memory, described as by cupy and numba."""

    def __init__(self, driver: Driver, content: bytes | int, device: int = 0, stream: int | None = None) -> None:
        self._driver, self.device, self.stream = driver, device, stream
        self.size = content if isinstance(content, int) else len(content)
        address = ctypes.c_uint64()
        driver.on(device, "cuMemAlloc_v2", ctypes.byref(address), ctypes.c_size_t(self.size))
        self.address = address.value
        self._owner = True
        if isinstance(content, bytes):
            self.fill(content)

    @property
    def __cuda_array_interface__(self) -> dict[str, Any]:
        return {
            "version": 3,
            "shape": (self.size,),
            "typestr": "|u1",
            "data": (self.address, False),
            "stream": self.stream,
        }

    def part(self, start: int, size: int) -> Self:
        """Return a view of some of its bytes."""
        view = object.__new__(type(self))
        view.__dict__ = {**self.__dict__, "address": self.address + start, "size": size, "_owner": False, "_base": self}
        return view

    def fill(self, content: bytes) -> None:
        self._copy(content, to_gpu=True)

    def __bytes__(self) -> bytes:
        return self._copy(bytes(self.size), to_gpu=False)

    def _copy(self, content: bytes, *, to_gpu: bool) -> bytes:
        """Copy through pinned memory, and wait."""
        driver, size = self._driver, ctypes.c_size_t(self.size)
        pinned, event = ctypes.c_void_p(), ctypes.c_void_p()
        driver.on(self.device, "cuMemHostAlloc", ctypes.byref(pinned), size, 1)
        assert pinned.value is not None
        driver.on(self.device, "cuEventCreate", ctypes.byref(event), 2)
        address = ctypes.c_uint64(self.address)
        if to_gpu:
            ctypes.memmove(pinned, content, self.size)
            driver.on(self.device, "cuMemcpyHtoDAsync_v2", address, pinned, size, None)
        else:
            driver.on(self.device, "cuMemcpyDtoHAsync_v2", pinned, address, size, None)
        driver.on(self.device, "cuEventRecord", event, None)
        driver.on(self.device, "cuEventSynchronize", event)
        driver.on(self.device, "cuEventDestroy_v2", event)
        copied = content if to_gpu else ctypes.string_at(pinned, self.size)
        driver.on(self.device, "cuMemFreeHost", pinned)
        return copied

    def free(self) -> None:
        self._driver.on(self.device, "cuMemFree_v2", ctypes.c_uint64(self.address))
        self._owner = False

    def __del__(self) -> None:
        if self.__dict__.get("_owner"):
            self.free()


class DlpackArray:
    """A GPU array that only DLPack describes, as by torch for types without a name in the other interface."""

    def __init__(self, driver: Driver, array: GpuArray, stream: int) -> None:
        self._driver, self._array, self._stream = driver, array, stream
        self._shape = (ctypes.c_int64 * 1)(array.size)
        address, shape = array.address, ctypes.addressof(self._shape)
        fields = struct.pack("<QiiiBBHQQQ", address, 2, array.device, 1, 1, 8, 1, shape, 0, 0)
        self._record = ctypes.create_string_buffer(fields)

    def __dlpack_device__(self) -> tuple[int, int]:
        return 2, self._array.device

    def __dlpack__(self, *, stream: int | None = None) -> object:
        """Make the caller's stream wait for the stream of this array, as DLPack demands."""
        event, device = ctypes.c_void_p(), self._array.device
        self._driver.on(device, "cuEventCreate", ctypes.byref(event), 2)
        self._driver.on(device, "cuEventRecord", event, ctypes.c_void_p(self._stream))
        self._driver.on(device, "cuStreamWaitEvent", ctypes.c_void_p(stream), event, 0)
        self._driver.on(device, "cuEventDestroy_v2", event)
        return _new_capsule(ctypes.addressof(self._record), b"dltensor", None)
