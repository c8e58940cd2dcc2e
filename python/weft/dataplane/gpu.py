"""Reads from a peer into GPU memory, and the descriptions of such memory.

    with GpuReader(connection, GpuUnpack()) as reader:      # a `BounceConnection`
        reader.read(handle, 0, tensor)                      # anything with `__cuda_array_interface__`

The bytes take the path of an endpoint's transfers, in `rust/cuda`. docs/reference/transfers.md says what was tested on
which hardware.
"""

import sys
from pathlib import Path
from typing import Any, Final

from weft._native import BounceConnection, GpuBuffer, load_gpu_kernel
from weft.model.errors import BadArgument
from weft.runtime.closing import Closeable

TEXT: Final = Path(__file__).with_name("unpack.cu")
"""The source of the unpack kernel. The core embeds it as PTX."""
_LEGACY_STREAM: Final = 1
"""The handle of the default stream (CU_STREAM_LEGACY)."""


class GpuUnpack:
    """The unpack kernel, loaded on one device.

    Args:
        device: The GPU's number.
        grid_max: Has no effect. A launch has at most 128 thread blocks.

    Raises:
        NotSupported: There is no such GPU, or it or its driver is too old for the kernel.
    """

    def __init__(self, device: int = 0, grid_max: int = 128) -> None:  # noqa: ARG002 - the manual shows it.
        load_gpu_kernel(device)


class GpuReader(Closeable):
    """Reads from a `BounceConnection` into device memory, through pinned buffers. For one thread at a time.

    Args:
        connection: The connection to the sender.
        unpack: The kernel of the GPU.
    """

    def __init__(self, connection: BounceConnection, unpack: GpuUnpack) -> None:  # noqa: ARG002 - it is loaded.
        self._connection = connection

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
        if size == 0:
            return self._connection.read(handle, offset, bytearray(), timeout=timeout)
        buffer = GpuBuffer(target, address, size, stream=stream_of(target))
        return self._connection.read(handle, offset, buffer, timeout=timeout)

    def close(self) -> None:
        """The reader holds nothing between reads, and the connection stays open."""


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
