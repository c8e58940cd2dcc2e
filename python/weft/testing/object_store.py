"""A test double of a machine's object store: names and sizes on a disk that outlives its processes.

A copy may be silently damaged. Reading it to its end detects this, like a hash would; the copy is then deleted and
reported as corrupt.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Final

from weft.agent.objects.plan import ReplicaFinding, WantedCopy
from weft.agent.objects.service import Pace, no_pace
from weft.model.errors import ObjectCorrupt, ObjectNotFound, StoreFull, Unreachable
from weft.model.ids import NodeId
from weft.model.object import ObjectHash

_BYTES_PER_S: Final = 1e9


class Shelf:
    """A machine's disk. `bad` are the damaged copies."""

    def __init__(self, space_bytes: int) -> None:
        self.sizes: dict[ObjectHash, int] = {}
        self.bad: set[ObjectHash] = set()
        self.space_bytes = space_bytes

    @property
    def used_bytes(self) -> int:
        """The used space."""
        return sum(self.sizes.values())

    @property
    def free_bytes(self) -> int:
        """The free space."""
        return max(0, self.space_bytes - self.used_bytes)

    def is_good(self, object_hash: ObjectHash) -> bool:
        """Whether there is an undamaged copy."""
        return object_hash in self.sizes and object_hash not in self.bad

    def put(self, object_hash: ObjectHash, size_bytes: int) -> None:
        """Store a copy. Raises `StoreFull`."""
        if object_hash not in self.sizes and size_bytes > self.free_bytes:
            raise StoreFull("the disk is full", free_bytes=self.free_bytes)
        self.sizes[object_hash] = size_bytes
        self.bad.discard(object_hash)

    def take(self, object_hash: ObjectHash) -> None:
        """Delete a copy."""
        self.sizes.pop(object_hash, None)
        self.bad.discard(object_hash)


class StockDouble:
    """The agent's `Stock` for one run, using a `Shelf`. `find` returns a peer's stock, None if it cannot be reached."""

    def __init__(
        self,
        shelf: Shelf,
        *,
        rng: random.Random,
        find: Callable[[str, int], "StockDouble | None"],
        dropped: Callable[[ObjectHash], None] = lambda _object_hash: None,
    ) -> None:
        self.shelf = shelf
        self.closed = False
        self._random = rng
        self._find = find
        self._dropped = dropped
        self._found: Callable[[ReplicaFinding], None] | None = None
        self._arriving: list[ObjectHash] = []

    @property
    def used_bytes(self) -> int:
        """The space used by objects."""
        return self.shelf.used_bytes

    @property
    def free_bytes(self) -> int:
        """The free space for new objects."""
        return self.shelf.free_bytes

    def hashes(self) -> list[ObjectHash]:
        """Every stored object."""
        return list(self.shelf.sizes)

    def size_of(self, object_hash: ObjectHash) -> int | None:
        """The size of an object, None when it is not stored."""
        return self.shelf.sizes.get(object_hash)

    def is_arriving(self, object_hash: ObjectHash) -> bool:
        """Whether a peer is sending this object now."""
        return object_hash in self._arriving

    def listen(self, found: Callable[[ReplicaFinding], None]) -> None:
        """Set the callback for objects that peers brought and for damage found while serving."""
        self._found = found

    async def receive(self, object_hash: ObjectHash, size_bytes: int) -> None:
        """Receive an object from a peer."""
        self._arriving.append(object_hash)
        try:
            await self._move(size_bytes)
        finally:
            self._arriving.remove(object_hash)
        self._check_open()
        self.shelf.put(object_hash, size_bytes)
        self._tell(ReplicaFinding(object_hash=object_hash, state="held"))

    async def fetch(self, copy: WantedCopy, source: NodeId, host: str, port: int) -> None:
        """Fetch an object from another node and verify it."""
        if copy.object_hash in self.shelf.sizes:
            if self.shelf.is_good(copy.object_hash):
                return
            self.shelf.take(copy.object_hash)
        await self._move(copy.size_bytes)
        peer = self._find(host, port)
        if peer is None:
            raise Unreachable(f"{source} does not answer at {host}:{port}")
        peer.give(copy.object_hash)
        self._check_open()
        self.shelf.put(copy.object_hash, copy.size_bytes)

    def give(self, object_hash: ObjectHash) -> None:
        """Serve an object to a peer. Deletes a damaged copy and raises an error, as for a missing one."""
        self._check_open()
        if object_hash not in self.shelf.sizes:
            raise ObjectNotFound(f"there is no copy of {object_hash} here", hash=object_hash)
        if object_hash in self.shelf.bad:
            self.shelf.take(object_hash)
            self._tell(ReplicaFinding(object_hash=object_hash, state="corrupt", error="found when it was asked for"))
            raise ObjectCorrupt(f"the copy of {object_hash} is not the object", hash=object_hash)

    async def check(self, object_hash: ObjectHash, pace: Pace = no_pace) -> None:
        """Read an object to its end."""
        size_bytes = self.shelf.sizes.get(object_hash)
        if size_bytes is None:
            raise ObjectNotFound(f"there is no copy of {object_hash} here", hash=object_hash)
        await pace(size_bytes)
        await self._move(size_bytes)
        self._check_open()
        if object_hash in self.shelf.bad:
            self.shelf.take(object_hash)
            raise ObjectCorrupt(f"the copy of {object_hash} is not the object", hash=object_hash)

    async def drop(self, object_hash: ObjectHash) -> None:
        """Delete an object."""
        await self._move(0)
        self._check_open()
        self.shelf.take(object_hash)
        self._dropped(object_hash)

    async def close(self) -> None:
        """End serving."""
        self.closed = True

    async def _move(self, size_bytes: int) -> None:
        await asyncio.sleep(size_bytes / _BYTES_PER_S + self._random.uniform(0.0005, 0.005))

    def _tell(self, finding: ReplicaFinding) -> None:
        if self._found is not None:
            self._found(finding)

    def _check_open(self) -> None:
        if self.closed:
            raise Unreachable("the process has ended")
