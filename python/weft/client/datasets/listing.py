"""The entries of a folder as one block, which is searched without decoding it. No I/O.

    0 u32 count | 4 u32 for the start of each record, and for their end | records, sorted by name

A record is the fields of `Info`, the name, a zero byte, and a link's target. It takes 45 bytes and the name.
"""

import os
import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import accumulate
from typing import Final

from weft.client.datasets.source import IRREGULAR, VERSION_BYTES, Info

_NUMBER: Final = struct.Struct("<I")
_BOUNDS: Final = struct.Struct("<II")
_FIELDS: Final = struct.Struct(f"<IQqq{VERSION_BYTES}s")
_NS_MAX: Final = 2**63 - 1


def encode_listing(entries: Iterable[tuple[str, Info]]) -> bytes:
    """The block for these names and attributes."""

    def fields(info: Info) -> bytes:
        times = (max(-_NS_MAX - 1, min(ns, _NS_MAX)) for ns in (info.modified_ns, info.changed_ns))
        return _FIELDS.pack(info.mode, info.size, *times, info.version) + info.target

    by_name = {os.fsencode(name): fields(info) for name, info in entries if name and "\0" not in name}
    records = [one[: _FIELDS.size] + name + b"\0" + one[_FIELDS.size :] for name, one in sorted(by_name.items())]
    starts = accumulate(map(len, records), initial=_NUMBER.size * (len(records) + 2))
    return b"".join([_NUMBER.pack(len(records)), *map(_NUMBER.pack, starts), *records])


class Listing:
    """An encoded listing."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        (self._count,) = _NUMBER.unpack_from(content)

    @cached_property
    def is_complete(self) -> bool:
        """See `IRREGULAR`."""
        return self.find(IRREGULAR) is None

    def find(self, name: str) -> Info | None:
        """The entry of a name."""
        wanted = os.fsencode(name)
        number = bisect_left(range(self._count), wanted, key=self._name)
        return self._info(number) if number < self._count and self._name(number) == wanted else None

    def __iter__(self) -> Iterator[tuple[str, Info]]:
        entries = ((os.fsdecode(self._name(number)), self._info(number)) for number in range(self._count))
        return (entry for entry in entries if entry[0] != IRREGULAR)

    def _name(self, number: int) -> bytes:
        start = _NUMBER.unpack_from(self.content, _NUMBER.size * (number + 1))[0] + _FIELDS.size
        return self.content[start : self.content.index(0, start)]

    def _info(self, number: int) -> Info:
        start, end = _BOUNDS.unpack_from(self.content, _NUMBER.size * (number + 1))
        target = self.content[start + _FIELDS.size : end].partition(b"\0")[2]
        return Info._make((*_FIELDS.unpack_from(self.content, start), target))
