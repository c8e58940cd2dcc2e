"""Finds the memory of a tensor through DLPack, for any element type.

NumPy also accepts DLPack, but supports neither bfloat16 nor eight-bit floats, and treats memory of older producers (an
unversioned capsule) as read-only. A transfer needs only bytes, so this module reads the capsule itself, with the layout
of dlpack.h version 1. It keeps the capsule, unconsumed, as long as the memory is in use. Deleting the capsule returns
the tensor to its producer.
"""

import ctypes
from collections.abc import Buffer
from typing import Any, Final, cast

from msgspec import Struct

from weft.model.errors import BadArgument, NotSupported

_HOST: Final = frozenset({1, 3, 11})
"""Device types whose memory the CPU can access: ordinary, and pinned for CUDA or ROCm."""

CUDA_DEVICES: Final = frozenset({2, 13})
"""Device types of CUDA: a GPU's own memory, and memory that moves between it and the host."""

_VERSION: Final = (1, 0)
_PLAIN: Final = b"dltensor"
_VERSIONED: Final = b"dltensor_versioned"
_READ_ONLY: Final = 1
_COPIED: Final = 2
_PADDED: Final = 4
"""Elements of less than a byte take a whole one each."""


class _Tensor(ctypes.Structure):
    _fields_ = (
        ("data", ctypes.c_void_p),
        ("device_type", ctypes.c_int32),
        ("device_number", ctypes.c_int32),
        ("dimensions", ctypes.c_int32),
        ("code", ctypes.c_uint8),
        ("bits", ctypes.c_uint8),
        ("lanes", ctypes.c_uint16),
        ("shape", ctypes.POINTER(ctypes.c_int64)),
        ("strides", ctypes.POINTER(ctypes.c_int64)),
        ("offset", ctypes.c_uint64),
    )


class _Versioned(ctypes.Structure):
    _fields_ = (
        ("major", ctypes.c_uint32),
        ("minor", ctypes.c_uint32),
        ("context", ctypes.c_void_p),
        ("deleter", ctypes.c_void_p),
        ("flags", ctypes.c_uint64),
        ("tensor", _Tensor),
    )


_is_valid = ctypes.pythonapi.PyCapsule_IsValid
_is_valid.argtypes, _is_valid.restype = (ctypes.py_object, ctypes.c_char_p), ctypes.c_int
_pointer = ctypes.pythonapi.PyCapsule_GetPointer
_pointer.argtypes, _pointer.restype = (ctypes.py_object, ctypes.c_char_p), ctypes.c_void_p


class _ForeignMemory:
    """Memory that a capsule keeps in place, with the interface by which NumPy accepts foreign memory."""

    def __init__(self, capsule: object, address: int, size_bytes: int, *, read_only: bool) -> None:
        self._capsule = capsule
        self.__array_interface__ = {
            "version": 3,
            "shape": (size_bytes,),
            "typestr": "|u1",
            "data": (address, read_only),
        }


class SharedTensor(Struct, frozen=True, kw_only=True):
    """The memory of a tensor, which stays in place as long as the capsule exists."""

    capsule: object
    address: int
    size_bytes: int
    read_only: bool


def dlpack_memory(tensor: Any) -> Buffer:
    """The bytes of a tensor in host memory, without a copy.

    Raises `NotSupported` for device memory, and `BadArgument` for a tensor that is not contiguous or does not share its
    memory.
    """
    import numpy as np

    device, _ = tensor.__dlpack_device__()
    if device not in _HOST:
        raise NotSupported(
            f"this tensor is on a device of DLPack type {int(device)}, which Weft cannot access; copy it to the host "
            "first, for example with tensor.cpu()"
        )
    found = dlpack_tensor(tensor)
    if found.size_bytes == 0:
        return b""
    lent = _ForeignMemory(found.capsule, found.address, found.size_bytes, read_only=found.read_only)
    return cast("Buffer", np.asarray(lent))


def dlpack_tensor(tensor: Any, stream: int | None = None) -> SharedTensor:
    """The memory of a tensor on any device, without a copy. Its library makes `stream` wait for its work on the tensor.

    Raises `BadArgument` as `dlpack_memory` does.
    """
    capsule = _capsule_of(tensor, stream)
    if _is_valid(capsule, _VERSIONED):
        versioned = _Versioned.from_address(_pointer(capsule, _VERSIONED))
        if versioned.major != _VERSION[0]:
            raise BadArgument(
                f"this tensor uses DLPack {versioned.major}.{versioned.minor}, not {_VERSION[0]}; "
                "pass its buffer instead, for example tensor.numpy()"
            )
        if versioned.flags & _COPIED:
            raise BadArgument(f"{type(tensor).__name__} exports only a copy of its memory; pass its buffer instead")
        found, flags = versioned.tensor, versioned.flags
    elif _is_valid(capsule, _PLAIN):
        found, flags = _Tensor.from_address(_pointer(capsule, _PLAIN)), 0
    else:
        raise BadArgument(
            f"{type(tensor).__name__}.__dlpack__ returned {type(capsule).__name__}, which is not a tensor"
        )
    address = (found.data or 0) + found.offset
    size_bytes = _size_bytes(found, is_padded=bool(flags & _PADDED))
    return SharedTensor(capsule=capsule, address=address, size_bytes=size_bytes, read_only=bool(flags & _READ_ONLY))


def _capsule_of(tensor: Any, stream: int | None) -> object:
    ordered = {} if stream is None else {"stream": stream}
    try:
        try:
            return tensor.__dlpack__(max_version=_VERSION, copy=False, **ordered)
        except TypeError:
            # Objects for older versions accept no such arguments, and never copy.
            return tensor.__dlpack__(**ordered)
    except (TypeError, BufferError, RuntimeError, ValueError) as error:
        raise BadArgument(f"cannot access this tensor's memory: {error}") from error


def _size_bytes(tensor: _Tensor, *, is_padded: bool) -> int:
    """The size of contiguous memory. Raises `BadArgument` when it is not contiguous."""
    shape = [tensor.shape[index] for index in range(tensor.dimensions)]
    elements: int = 1
    # Starting with the last dimension, each stride is the product of the inner sizes. A dimension of size one may have
    # any stride.
    for index in reversed(range(tensor.dimensions)):
        if tensor.strides and shape[index] > 1 and tensor.strides[index] != elements and 0 not in shape:
            raise BadArgument("this tensor is not contiguous; pass tensor.contiguous(), or its contiguous parts")
        elements *= shape[index]
    element_bits = tensor.bits * tensor.lanes
    bits = int(elements * (-(-element_bits // 8) * 8 if is_padded else element_bits))
    if bits % 8:
        raise BadArgument(f"this tensor is not a whole number of bytes: {elements} elements of {tensor.bits} bits")
    return bits // 8
