"""Staging: a few memory slots of one chunk each, through which objects are transferred.

A slot is a buffer of the node's endpoint, so the engine can move bytes in and out of it. Each use has its own grant:
the previous grant is revoked before the next one is given. Memory for a slot is allocated at first use and then kept,
so a node that never transfers an object uses none.
"""

from collections.abc import Buffer, Callable
from typing import Final, Protocol

from weft.model.errors import Busy
from weft.model.object import CHUNK_BYTES

STAGING_SLOTS_MAX: Final = 4
"""Chunks that a node keeps in memory for objects in transfer, 64 MiB in all."""

_RIGHT_MS: Final = 7 * 24 * 3_600_000
"""Longer than any transfer. A grant is revoked when its transfer ends, and a transfer ends when its peer is silent."""


class SlotMemory(Protocol):
    """The part of a `Lender` that provides the memory of slots."""

    def back(self, slot: str, size_bytes: int) -> None:
        """Allocate the memory of a slot."""

    def lend(self, slot: str, *, write: bool, lasts_ms: int) -> bytes:
        """Revoke the previous grant and return a new one."""

    def read(self, slot: str, into: Buffer) -> None:
        """Copy data out of a slot."""

    def write(self, slot: str, data: Buffer) -> None:
        """Copy data into a slot."""


class Slot:
    """Memory for one chunk, used by one transfer at a time."""

    def __init__(self, memory: SlotMemory, name: str) -> None:
        self._memory = memory
        self._backed = False
        self.name = name

    def open(self, *, write: bool) -> bytes:
        """Revoke the previous grant and return a new one. Raises `NoMemory`."""
        if not self._backed:
            self._memory.back(self.name, CHUNK_BYTES)
            self._backed = True
        return self._memory.lend(self.name, write=write, lasts_ms=_RIGHT_MS)

    def load(self, chunk: memoryview) -> None:
        """Copy a chunk into the slot."""
        if chunk:
            self._memory.write(self.name, chunk)

    def unload(self, into: memoryview) -> None:
        """Copy a chunk out of the slot."""
        if into:
            self._memory.read(self.name, into)


class Staging:
    """The slots of a node. Not thread-safe: callers need a lock."""

    def __init__(self, memory: SlotMemory, mint: Callable[[], int], slots_max: int = STAGING_SLOTS_MAX) -> None:
        self._memory = memory
        self._mint = mint
        self._free: list[Slot] = []
        self._left = slots_max

    @property
    def has_space(self) -> bool:
        """Whether `take` would return a slot."""
        return bool(self._free) or self._left > 0

    def take(self) -> Slot:
        """Take a free slot. Raises `Busy` if there is none."""
        if self._free:
            # The slot that was free for longest, since the grant of a recently used one may not be revocable yet.
            return self._free.pop(0)
        if self._left == 0:
            raise Busy("all staging slots of this node are in use; try again")
        self._left -= 1
        return Slot(self._memory, f"slot-{self._mint():016x}")

    def give_back(self, slot: Slot) -> None:
        """Return a slot for the next transfer."""
        self._free.append(slot)
