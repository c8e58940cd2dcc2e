"""The entries of a folder as one block, which is searched without decoding it. No I/O.

    0 u32 count | 4 u32 for the start of each record, and for their end | records, sorted by name

A record is the fields of `Info`, the name, a zero byte, and a link's target. It takes 45 bytes and the name.
"""

import errno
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
    """An encoded listing. Its methods raise OSError if the part that they read is damaged."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self._count = int.from_bytes(content[: _NUMBER.size], "little")
        if len(content) < _NUMBER.size * (self._count + 2):
            raise _damaged()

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
        start, name_end, _ = self._bounds(number)
        return self.content[start + _FIELDS.size : name_end]

    def _info(self, number: int) -> Info:
        start, name_end, end = self._bounds(number)
        return Info._make((*_FIELDS.unpack_from(self.content, start), self.content[name_end + 1 : end]))

    def _bounds(self, number: int) -> tuple[int, int, int]:
        """Where a record begins, where its name ends, and where it ends."""
        start, end = _BOUNDS.unpack_from(self.content, _NUMBER.size * (number + 1))
        if end > len(self.content) or (name_end := self.content.find(0, start + _FIELDS.size, end)) < 0:
            raise _damaged()
        return start, name_end, end


def _damaged() -> OSError:
    return OSError(errno.EIO, "a listing in the dataset's cache is damaged; use another cache")
