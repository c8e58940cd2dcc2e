"""Finds the GPU memory behind a tensor, for use in transfers.

torch, cupy, numba and jax describe it by DLPack, by `__cuda_array_interface__`, or by both. Both also say which stream
still works on the tensor, and transfers wait for that work.

A GPU gets the built-in unpack kernel with its first tensor. If it is too old for that, each part of a vector is copied
separately.
"""

import logging
import sys
import threading
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from weft import _native
from weft._native import GpuBuffer
from weft.dataplane.dlpack import CUDA_DEVICES, dlpack_tensor
from weft.dataplane.gpu import contiguous_bytes, stream_of
from weft.model.errors import BadArgument, NotSupported

_log = logging.getLogger(__name__)

_prepared: Final[dict[int, str]] = {}
"""How each used GPU exchanges data, in one sentence."""
_preparing: Final = threading.Lock()


def gpu_memory_of(thing: Any) -> GpuBuffer | None:
    """The GPU memory of a tensor, without a copy; None if the object has none.

    Raises `BadArgument` for a tensor that is not contiguous or does not share its memory, and `NotSupported` without a
    driver.
    """
    device = _dlpack_device(thing)
    if device is not None:
        # The tensor's library makes this stream wait for its work.
        with _current(device, thing):
            found = dlpack_tensor(thing, stream=_native.gpu_fence(device))
        buffer = GpuBuffer(
            found.capsule, found.address, found.size_bytes, read_only=found.read_only, stream=_native.gpu_fence(device)
        )
    else:
        try:
            face = getattr(thing, "__cuda_array_interface__", None)
        except (RuntimeError, TypeError) as error:
            raise BadArgument(f"cannot access this tensor's memory: {error}") from error
        if not isinstance(face, dict):
            return None
        address, read_only = face["data"]
        buffer = GpuBuffer(thing, address, contiguous_bytes(face), read_only=read_only, stream=stream_of(thing))
    _prepare(buffer.device)
    return buffer


def gpu_notes() -> tuple[str, ...]:
    """How this process's GPUs exchange data, one sentence for each that was used."""
    return tuple(_prepared[device] for device in sorted(_prepared))


def has_gpu(device: int) -> bool:
    """Whether this machine has a GPU with this number. Without NVIDIA's driver it has none."""
    try:
        return 0 <= device < _native.gpu_count()
    except NotSupported:
        return False


def check_gpu(device: int) -> None:
    """Raise `NotSupported` unless this machine has a GPU with this number."""
    count = _native.gpu_count()
    if not 0 <= device < count:
        known = f"its GPUs are {', '.join(map(str, range(count)))}" if count else "it has none"
        raise NotSupported(f"there is no GPU {device} on this machine; {known}")


def _dlpack_device(thing: Any) -> int | None:
    """The number of the CUDA device that a DLPack object names."""
    if not hasattr(thing, "__dlpack__") or not hasattr(thing, "__dlpack_device__"):
        return None
    kind, number = thing.__dlpack_device__()
    return int(number) if int(kind) in CUDA_DEVICES else None


def _current(device: int, thing: Any) -> AbstractContextManager[object]:
    """Make a GPU torch's current one. torch shares tensors of no other, and each new thread begins with GPU 0."""
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(thing, torch.Tensor):
        return nullcontext()
    guard: AbstractContextManager[object] = torch.cuda.device(device)
    return guard


def _prepare(device: int) -> None:
    """Load the unpack kernel on a GPU, once. Logs which way small parts take."""
    if device in _prepared:
        return
    with _preparing:
        if device in _prepared:
            return
        found = _native.gpu(device)
        try:
            _native.load_gpu_kernel(device)
            parts = "a kernel moves small parts"
        except NotSupported as error:
            parts = f"small parts are copied one by one: {error}"
        direct = "GPUDirect is not used yet" if found["gpudirect"] else "its driver does not support GPUDirect"
        name = f"GPU {device} ({found['name']})"
        _prepared[device] = f"{name} exchanges data with other machines through pinned memory: {direct}; {parts}"
        _log.info("%s", _prepared[device])
