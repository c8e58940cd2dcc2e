"""The bytes of a shared value: a manifest that describes it, and the parts that hold its data. No I/O.

    0 "WEFTVAL1" | 8 u64 length of the manifest | 16 manifest, in MessagePack | parts, each aligned to 64 bytes

The manifest is a *node*: a list of a kind and its arguments, which may be nodes. It names a part by its offset from the
first part, and its length.
"""

import re
import struct
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from weft.model.errors import BadArgument

Node = list[Any]
Bytes = NDArray[np.uint8]
Write = Callable[[Bytes], object]

_MAGIC: Final = b"WEFTVAL1"
_HEAD: Final = struct.Struct("<8sQ")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_ALIGNMENT: Final = 64
"""What Arrow recommends, and enough for every dtype."""


class UnsupportedValueError(TypeError):
    """A value has no stored form other than a pickle."""


class _Part(NamedTuple):
    size_bytes: int
    produce: Callable[[Write], object]


class Packer:
    """Collects the parts of a value, whose bytes are produced later, one at a time. `node_of` packs inner values."""

    def __init__(self, node_of: "Callable[[Any, Packer], Node]", *, allow_pickle: bool) -> None:
        self.allow_pickle = allow_pickle
        self._node_of = node_of
        self._parts: list[_Part] = []
        self._parts_bytes = 0

    def node(self, value: Any) -> Node:
        """The node of a value."""
        return self._node_of(value, self)

    def part(self, size_bytes: int, produce: Callable[[Write], object]) -> list[int]:
        """Add a part, and return how a node names it."""
        offset, self._parts_bytes = self._parts_bytes, self._parts_bytes + _aligned(size_bytes)
        self._parts.append(_Part(size_bytes, produce))
        return [offset, size_bytes]

    def finish(self, root: Node) -> tuple[int, Callable[[Write], None]]:
        """The size of the stored form, and a function that writes it."""
        manifest = msgspec.msgpack.encode(root)
        head = np.frombuffer(_HEAD.pack(_MAGIC, len(manifest)) + manifest, np.uint8)
        parts = [_Part(len(head), lambda write: write(head)), *self._parts]

        def produce(write: Write) -> None:
            for part in parts:
                part.produce(write)
                write(np.zeros(-part.size_bytes % _ALIGNMENT, np.uint8))

        return _aligned(len(head)) + self._parts_bytes, produce


class Unpacker:
    """Reads a stored value. `writable` gives the same bytes in memory that this process may change."""

    def __init__(
        self,
        content: Bytes,
        writable: Callable[[], Bytes],
        value_of: "Callable[[Node, Unpacker], Any]",
        *,
        allow_pickle: bool,
    ) -> None:
        magic, length = _HEAD.unpack(content[: _HEAD.size].tobytes())
        if magic != _MAGIC:
            raise BadArgument(
                "this value was shared by a later version, or was overwritten; upgrade Weft, or share it again"
            )
        self.allow_pickle = allow_pickle
        self.root: Node = msgspec.msgpack.decode(content[_HEAD.size : _HEAD.size + length].tobytes())
        self._content, self._writable, self._value_of = content, writable, value_of
        self._first = _aligned(_HEAD.size + length)

    def value(self, node: Node) -> Any:
        """The value of a node."""
        return self._value_of(node, self)

    def part(self, named: list[int], *, writable: bool = False) -> Bytes:
        """The bytes of a part, without a copy."""
        offset, size_bytes = named
        return (self._writable() if writable else self._content)[self._first + offset :][:size_bytes]


def is_utf8(text: str) -> bool:
    """Whether a manifest can hold a string. A file's name may have surrogates, which it cannot."""
    return text.isascii() or _SURROGATE.search(text) is None


def _aligned(size_bytes: int) -> int:
    return size_bytes + -size_bytes % _ALIGNMENT
