"""A sorted set of keys from which a page can be read without scanning the others.

Keys are stored in sorted blocks, so an insertion moves only the rest of one block. Changes are collected and applied at
the next read: a lost node moves a hundred thousand objects from one set to another, and usually neither set is read.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

_BLOCK_COUNT_MAX: Final = 1_024
"""Keys per block. Moving this many takes less time than finding the block."""
_REBUILD_SHARE: Final = 8
"""If more than one key in this many has changed, sorting all keys is cheaper than single insertions."""


class OrderedKeys[Key: str]:
    """A sorted set of keys. Added and removed keys are applied at the next read."""

    def __init__(self, keys: Iterable[Key] = ()) -> None:
        self._blocks: list[list[Key]] = []
        self._count = 0
        self._added: set[Key] = set()
        self._removed: set[Key] = set()
        self._rebuild(keys)

    def __len__(self) -> int:
        return self._count + len(self._added) - len(self._removed)

    def add(self, key: Key) -> None:
        """Add a key that is not in the set."""
        if key in self._removed:
            self._removed.remove(key)
        else:
            self._added.add(key)

    def remove(self, key: Key) -> None:
        """Remove a key that is in the set."""
        if key in self._added:
            self._added.remove(key)
        else:
            self._removed.add(key)

    def after(self, key: str) -> Iterator[Key]:
        """Yield the keys after this one, which need not be in the set. The set must not change meanwhile."""
        self._settle()
        first = bisect_right(self._blocks, key, key=_last)
        if first < len(self._blocks):
            block = self._blocks[first]
            yield from block[bisect_right(block, key) :]
            for block in self._blocks[first + 1 :]:
                yield from block

    def _settle(self) -> None:
        """Apply the collected additions and removals."""
        changed_count = len(self._added) + len(self._removed)
        if changed_count * _REBUILD_SHARE > self._count:
            kept = (key for key in chain.from_iterable(self._blocks) if key not in self._removed)
            self._rebuild(chain(kept, self._added))
        else:
            for key in self._removed:
                self._take_out(key)
            for key in self._added:
                self._sort_in(key)
        self._added.clear()
        self._removed.clear()

    def _rebuild(self, keys: Iterable[Key]) -> None:
        ordered = sorted(keys)
        half = _BLOCK_COUNT_MAX // 2
        self._blocks = [ordered[start : start + half] for start in range(0, len(ordered), half)]
        self._count = len(ordered)

    def _take_out(self, key: Key) -> None:
        index = bisect_left(self._blocks, key, key=_last)
        block = self._blocks[index]
        del block[bisect_left(block, key)]
        if not block:
            del self._blocks[index]
        self._count -= 1

    def _sort_in(self, key: Key) -> None:
        self._count += 1
        if not self._blocks:
            self._blocks.append([key])
            return
        index = min(bisect_left(self._blocks, key, key=_last), len(self._blocks) - 1)
        block = self._blocks[index]
        insort(block, key)
        if len(block) > _BLOCK_COUNT_MAX:
            half = len(block) // 2
            self._blocks[index : index + 1] = [block[:half], block[half:]]


def _last[Key: str](block: list[Key]) -> Key:
    return block[-1]
