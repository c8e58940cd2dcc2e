"""Descriptors of registered tensors, for uccl's newer interface, which uses no addresses, keys or connection details.

    ours = endpoint.register_memory([tensor])                   # one descriptor each
    theirs = endpoint.deserialize_descs(what_the_peer_sent)     # its endpoint.get_serialized_descs(...)
    ok, transfer = endpoint.transfer(connection, "read", ours, theirs)

A descriptor contains an advert, the right to access its memory, so sizes have 64 bits. The engine manages the keys of
network cards; the fields `lkeys` and `rkeys` exist for compatibility and are empty.
"""

import ctypes
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct, field

from weft.dataplane.buffers import memory_of
from weft.dataplane.gpu_memory import gpu_memory_of
from weft.model.decoding import UNDECODABLE
from weft.model.errors import BadArgument

DESCRIPTORS_MAX: Final = 65_536
"""Most descriptors in one message: as many as an endpoint can have adverts."""


class XferDesc(Struct, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """A tensor's memory: its address and registration in the owner, and the right to access it."""

    addr: int
    size: int
    mr_id: int
    lkeys: list[int] = field(default_factory=list)
    rkeys: list[int] = field(default_factory=list)
    advert: bytes = b""


_decoder: Final = msgspec.msgpack.Decoder(list[XferDesc])


def serialize(descriptors: Sequence[XferDesc]) -> bytes:
    """Encode descriptors for a peer."""
    return msgspec.msgpack.encode(list(descriptors))


def deserialize(data: bytes) -> list[XferDesc]:
    """Decode the result of `serialize`. Raises `BadArgument` for anything else."""
    try:
        found = _decoder.decode(data)
    except (*UNDECODABLE, TypeError) as error:
        raise BadArgument(f"these are not descriptors: {error}; pass the result of get_serialized_descs") from error
    if len(found) > DESCRIPTORS_MAX:
        raise BadArgument(f"{len(found)} descriptors are more than the {DESCRIPTORS_MAX} allowed per transfer")
    return found


def address_and_size(tensor: Any) -> tuple[int, int]:
    """Address and size of the memory of a tensor, array or buffer. Raises `BadArgument` for read-only memory."""
    if (on_gpu := gpu_memory_of(tensor)) is not None:
        if on_gpu.read_only:
            raise BadArgument("a registered tensor must be writable")
        return on_gpu.address, on_gpu.size_bytes
    memory = memoryview(memory_of(tensor))
    try:
        return ctypes.addressof((ctypes.c_char * memory.nbytes).from_buffer(memory)), memory.nbytes
    except (TypeError, ValueError, BufferError) as error:
        raise BadArgument(f"a registered tensor must be contiguous and writable: {error}") from error
