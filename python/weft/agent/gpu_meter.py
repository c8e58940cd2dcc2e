"""Reads the free memory of this machine's GPUs by NVIDIA's management library (NVML).

Unlike CUDA, NVML needs no context, which would take some hundred MiB of each GPU. A machine without the library, or
whose driver does not answer, has no GPUs to report.
"""

import ctypes
import os
from typing import Final

from msgspec import Struct

from weft.config import text_of
from weft.model.engine_pool import GPUS_MAX

VARIABLE: Final = "WEFT_NVML_LIBRARY"
"""Names another library with NVML's functions; the tests load their double by it."""

_SONAME: Final = "libnvidia-ml.so.1"


class GpuReading(Struct, frozen=True, kw_only=True):
    """One GPU and its free memory."""

    device: int
    name: str
    free_bytes: int
    total_bytes: int
    uuid: str = ""
    """As in CUDA_VISIBLE_DEVICES. The numbers there may be others than here, where GPUs are in order of their slots."""


class _Memory(ctypes.Structure):
    _fields_ = (("total", ctypes.c_uint64), ("free", ctypes.c_uint64), ("used", ctypes.c_uint64))


class GpuMeter:
    """Reads all GPUs of the machine."""

    def __init__(self) -> None:
        try:
            self._library: ctypes.CDLL | None = ctypes.CDLL(text_of(os.environ, VARIABLE) or _SONAME)
            if self._library.nvmlInit_v2() != 0:
                self._library = None
        except OSError, AttributeError:
            self._library = None

    def read(self) -> tuple[GpuReading, ...]:
        """The GPUs in order of their numbers, without those that do not answer."""
        count = ctypes.c_uint()
        if self._library is None or self._library.nvmlDeviceGetCount_v2(ctypes.byref(count)) != 0:
            return ()
        read = (self._read_one(self._library, number) for number in range(min(count.value, GPUS_MAX)))
        return tuple(one for one in read if one is not None)

    def _read_one(self, library: ctypes.CDLL, number: int) -> GpuReading | None:
        device, name, memory = ctypes.c_void_p(), ctypes.create_string_buffer(96), _Memory()
        if (
            library.nvmlDeviceGetHandleByIndex_v2(number, ctypes.byref(device)) != 0
            or library.nvmlDeviceGetName(device, name, len(name)) != 0
            or library.nvmlDeviceGetMemoryInfo(device, ctypes.byref(memory)) != 0
        ):
            return None
        uuid = ctypes.create_string_buffer(96)
        if library.nvmlDeviceGetUUID(device, uuid, len(uuid)) != 0:
            uuid.value = b""
        return GpuReading(
            device=number,
            uuid=uuid.value.decode(errors="replace"),
            name=name.value.decode(errors="replace"),
            free_bytes=memory.free,
            total_bytes=max(1, memory.total),
        )
