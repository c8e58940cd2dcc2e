"""Bounds the memory that clients can hold with requests that they do not finish, and answers that they do not read."""

from typing import Final, Protocol

from weft.model.constants import KIB, MIB

HELD_BYTES_MAX: Final = 64 * MIB
"""For all connections of a server: four of the largest requests."""
SMALL_BYTES_MAX: Final = 8 * KIB
"""Nearly every request is smaller. Those are limited by the number of connections alone, and so always have space."""


class Holder(Protocol):
    """A connection."""

    def evict(self) -> None:
        """Close at once, and free the buffers."""


class HeldBytes:
    """What each connection holds. Beyond the limit, the one that has held its bytes longest is closed.

    So stalled clients keep out no other: a client that makes progress is done before it becomes the oldest.
    """

    def __init__(self) -> None:
        self._held: dict[Holder, int] = {}
        self._total_bytes = 0

    def set(self, holder: Holder, size_bytes: int) -> None:
        """Note what a connection holds now. One that is alone may exceed the limit, as a large answer does."""
        if size_bytes <= SMALL_BYTES_MAX:
            self._total_bytes -= self._held.pop(holder, 0)
            return
        self._total_bytes += size_bytes - self._held.get(holder, 0)
        self._held[holder] = size_bytes
        while self._total_bytes > HELD_BYTES_MAX and len(self._held) > 1:
            oldest = next(one for one in self._held if one is not holder)
            self.set(oldest, 0)
            oldest.evict()
