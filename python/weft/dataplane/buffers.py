"""Finds the memory behind buffers, arrays and tensors, for use in transfers."""

from collections.abc import Buffer
from typing import Any, Final

from weft._native import GpuBuffer
from weft.dataplane.dlpack import dlpack_memory
from weft.dataplane.gpu_memory import gpu_memory_of
from weft.model.errors import BadArgument, NotSupported

_PLAIN: Final = frozenset({bytes, bytearray, memoryview})


def transfer_memory_of(thing: Any) -> Buffer | GpuBuffer:
    """The memory of anything that a transfer takes: like `memory_of`, and a tensor on a CUDA device."""
    return gpu_memory_of(thing) or memory_of(thing)


def memory_of(thing: Any) -> Buffer:
    """The memory of a buffer, an array or a tensor, without a copy.

    Accepts objects with the buffer protocol (bytes, bytearray, memoryview, numpy, mmap, a region), and DLPack objects
    in host memory (torch, jax) with any element type. Raises `NotSupported` for GPU memory and `BadArgument` for
    anything else.
    """
    if type(thing) in _PLAIN:
        plain: Buffer = thing
        return plain
    try:
        is_on_gpu = hasattr(thing, "__cuda_array_interface__")
    except RuntimeError as error:  # torch refuses it for parameters, which need a gradient.
        raise BadArgument(f"cannot access this tensor's memory: {error}") from error
    if is_on_gpu:
        raise NotSupported(
            "this is GPU memory, which only endpoint transfers accept; copy it to the host first, for example with "
            "tensor.cpu()"
        )
    if hasattr(thing, "__array_interface__") and (plain_bytes := _bytes_of(thing)) is not None:
        return plain_bytes
    try:
        view = memoryview(thing)
        # A single value or structure has no dimension.
        return view if view.ndim else view.cast("B")
    except TypeError, BufferError, ValueError:
        if not hasattr(thing, "__dlpack__"):
            raise BadArgument(
                f"{type(thing).__name__} does not expose a buffer; pass a buffer (bytearray, numpy, mmap) or a tensor "
                "in CPU memory"
            ) from None
    return dlpack_memory(thing)


def _bytes_of(array: Any) -> Buffer | None:
    """The bytes of a numpy array of dates, durations or records, which the buffer protocol cannot describe."""
    dtype: Any = getattr(array, "dtype", None)
    if dtype is None or dtype.kind not in "mMV":
        return None
    if dtype.hasobject or not array.flags.forc:
        raise BadArgument(
            f"an array of {dtype} cannot be transferred if it holds Python objects or is not contiguous; "
            "pass a contiguous copy"
        )
    in_order = array if array.flags.c_contiguous else array.T
    flat: Buffer = memoryview(in_order.reshape(-1).view("u1")) if array.size else b""
    return flat
