"""Ends an operation on an array's bytes when they may no longer be the rows that it has chosen."""

from typing import NamedTuple

from weft.api.arrays import ArrayGrant
from weft.client.regions.array_link import ArrayLink, Ranges, RegionKey, WriteTrace
from weft.model.array_rows import NO_HISTORY


class Reshaped(Exception):  # noqa: N818 - it never reaches a user.
    """An array was cut or has grown since an operation chose its bytes. That operation may be done in part."""


class PinnedLink(NamedTuple):
    """A link for bytes that were chosen after cut `cut_count`, and if `length` is set, for exactly that length."""

    link: ArrayLink
    cut_count: int
    length: int | None
    trace: WriteTrace | None = None

    @property
    def key(self) -> RegionKey:
        """That of the link."""
        return self.link.key

    @property
    def bytes_per_s(self) -> float:
        """That of the link."""
        return self.link.bytes_per_s

    def check(self, granted: ArrayGrant) -> None:
        """Raise Reshaped unless the bytes may be used under this grant."""
        if (granted.rows or NO_HISTORY).cut_count != self.cut_count:
            raise Reshaped
        if self.length is not None and granted.region.array is not None and granted.region.array.rows != self.length:
            raise Reshaped

    def read(self, ranges: Ranges, start: int, into: memoryview) -> None:
        """See `ArrayLink.read`."""
        self.link.read(ranges, start, into, self.check)

    def write(self, ranges: Ranges, start: int, data: memoryview) -> None:
        """See `ArrayLink.write`."""
        self.link.write(ranges, start, data, self.check, self.trace)

    def fill(self, ranges: Ranges, start: int, length: int, pattern: bytes) -> None:
        """See `ArrayLink.fill`."""
        self.link.fill(ranges, start, length, pattern, self.check, self.trace)


Link = ArrayLink | PinnedLink
