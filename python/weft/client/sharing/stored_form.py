"""The bytes of a shared value: a manifest that describes it, and the parts that hold its data. No I/O.

    0 "WEFTVAL1" | 8 u64 length of the manifest | 16 manifest, in MessagePack | parts, each aligned to 64 bytes

The manifest is a *node*: a list of a kind and its arguments, which may be nodes. It names a part by its offset from the
first part, and its length.
"""

import re
import struct
from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from weft.client.sharing.element_count import ElementCounter
from weft.model.errors import BadArgument

Node = list[Any]
Bytes = NDArray[np.uint8]
Write = Callable[[Bytes], object]

_MAGIC: Final = b"WEFTVAL1"
_HEAD: Final = struct.Struct("<8sQ")
HEAD_BYTES: Final = _HEAD.size
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
ALIGNMENT: Final = 64
"""What Arrow recommends, and enough for every dtype."""


class UnsupportedValueError(TypeError):
    """A value has no stored form other than a pickle."""


class CyclicValueError(Exception):
    """A container holds itself, so only a pickle of the whole value can describe it."""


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
        self._open: set[int] = set()
        self._elements = ElementCounter()
        self._known: dict[Hashable, list[int]] = {}

    def node(self, value: Any) -> Node:
        """The node of a value. Raises CyclicValueError, and BadArgument if it has too many elements."""
        if id(value) in self._open:
            raise CyclicValueError
        self._elements.check(value)
        self._open.add(id(value))
        try:
            return self._node_of(value, self)
        finally:
            self._open.discard(id(value))

    def with_state(self, library: str, node: Node, **state: Any) -> Node:
        """A node whose value is passed to the library's `restore`, with those items of `state` that are true.

        Without any, it is `node` itself, which earlier versions can read too.
        """
        state = {name: item for name, item in state.items() if item}
        return ["state", library, node, self.node(state)] if state else node

    def part(self, size_bytes: int, produce: Callable[[Write], object], key: Hashable = None) -> list[int]:
        """Add a part, and return how a node names it. Parts of the same `key` are stored once.

        A key may be an address of something that `produce` refers to, because that is then not reused.
        """
        if key in self._known:
            return self._known[key]
        offset, self._parts_bytes = self._parts_bytes, self._parts_bytes + _aligned(size_bytes)
        self._parts.append(_Part(size_bytes, produce))
        if key is not None:
            self._known[key] = [offset, size_bytes]
        return [offset, size_bytes]

    def reserve(self, size_bytes: int, key: Hashable = None) -> list[int]:
        """Add a part that the caller writes itself. It lies at its offset after the `head`."""
        return self.part(size_bytes, lambda _: None, key)

    @property
    def parts_bytes(self) -> int:
        """The size of the parts so far, with their padding."""
        return self._parts_bytes

    @property
    def part_count(self) -> int:
        """The number of parts so far."""
        return len(self._parts)

    def drop_parts(self, first: int) -> None:
        """Forget the parts from this one on, because their value is stored in another way."""
        self._parts_bytes -= sum(_aligned(part.size_bytes) for part in self._parts[first:])
        del self._parts[first:]
        while self._known and next(reversed(self._known.values()))[0] >= self._parts_bytes:
            self._known.popitem()

    def head(self, root: Node) -> bytes:
        """The bytes before the first part."""
        try:
            manifest = msgspec.msgpack.encode(root)
        except msgspec.EncodeError as error:
            raise BadArgument(f"a shared string must be under 4 GiB; encode it as bytes ({error})") from None
        return (_HEAD.pack(_MAGIC, len(manifest)) + manifest).ljust(_aligned(_HEAD.size + len(manifest)), b"\0")

    def finish(self, root: Node) -> tuple[int, Callable[[Write], None]]:
        """The size of the stored form, and a function that writes it."""
        head = np.frombuffer(self.head(root), np.uint8)
        parts = [_Part(len(head), lambda write: write(head)), *self._parts]

        def produce(write: Write) -> None:
            for part in parts:
                part.produce(write)
                write(np.zeros(-part.size_bytes % ALIGNMENT, np.uint8))

        return len(head) + self._parts_bytes, produce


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
        end = manifest_end(content)
        self.allow_pickle = allow_pickle
        self.root: Node = msgspec.msgpack.decode(content[_HEAD.size : end].tobytes())
        self._content, self._writable, self._value_of = content, writable, value_of
        self._first = _aligned(end)
        self._used: set[int] = set()

    def value(self, node: Node) -> Any:
        """The value of a node."""
        return self._value_of(node, self)

    def part(self, named: list[int], *, writable: bool = False) -> Bytes:
        """The bytes of a part, without a copy."""
        offset, size_bytes = named
        return (self._writable() if writable else self._content)[self._first + offset :][:size_bytes]

    def own_part(self, named: list[int]) -> Bytes:
        """As `part`. If it is writable, each further use gets a copy, so that they can be changed separately."""
        content, is_repeated = self.part(named), named[0] in self._used
        self._used.update(named[:1] if len(content) else ())
        return content.copy() if is_repeated and content.flags.writeable else content

    def offset(self, named: list[int]) -> int:
        """Where a part begins in the stored form."""
        return self._first + named[0]


def manifest_end(content: Bytes) -> int:
    """Where the manifest ends, given at least `HEAD_BYTES`. Raises BadArgument if this is no stored value."""
    magic, length = _HEAD.unpack(content[: _HEAD.size].tobytes())
    if magic != _MAGIC:
        raise BadArgument(
            "this value was shared by a later version, or was overwritten; upgrade Weft, or share it again"
        )
    return _HEAD.size + int(length)


def is_utf8(text: str) -> bool:
    """Whether a manifest can hold a string. A file's name may have surrogates, which it cannot."""
    return text.isascii() or _SURROGATE.search(text) is None


def _aligned(size_bytes: int) -> int:
    return size_bytes + -size_bytes % ALIGNMENT
