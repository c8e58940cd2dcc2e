"""Groups the small parts of a stored value that follow each other, so that each group takes one round trip. No I/O."""

from dataclasses import dataclass
from typing import Final

from weft.client.sharing.stored_form import ALIGNMENT

_PART_BYTES_MAX: Final = 256 << 10
"""A larger part takes longer to transfer than a round trip does."""
_GROUP_BYTES_MAX: Final = 4 << 20


@dataclass(eq=False)
class Group:
    """Consecutive parts, with their padding."""

    start: int
    end: int


class SmallParts:
    """Assigns parts to groups. A group grows until a part is assigned to the next one."""

    def __init__(self) -> None:
        self._last: Group | None = None

    def add(self, offset: int, size_bytes: int) -> Group | None:
        """The group of the next part, or None if it is large."""
        if size_bytes > _PART_BYTES_MAX:
            return None
        last, end = self._last, offset + size_bytes
        if last is None or not 0 <= offset - last.end < ALIGNMENT or end - last.start > _GROUP_BYTES_MAX:
            last = self._last = Group(offset, end)
        last.end = end
        return last
