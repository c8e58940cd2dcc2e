"""Remembers which blocks precede a block in its prompt.

An engine looks up a whole prompt at once, but stores and loads it in several batches. The first batch would then be the
least recently used, and without it the others are useless. So each later batch marks the blocks before it as used.
"""

import threading
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

_KEYS_MAX: Final = 65_536
"""About 20 MB, and the blocks of hundreds of long prompts that are being served."""


class RecentPrompts:
    """The keys of recent look-ups. Threads may share it."""

    def __init__(self) -> None:
        self._positions = OrderedDict[str, tuple[Sequence[str], int]]()
        self._lock = threading.Lock()

    def remember(self, keys: Sequence[str]) -> None:
        """Note the keys of one prompt, in order."""
        with self._lock:
            for index, key in enumerate(keys):
                self._positions[key] = keys, index
                self._positions.move_to_end(key)
            while len(self._positions) > _KEYS_MAX:
                self._positions.popitem(last=False)

    def before(self, batch: Sequence[str]) -> Sequence[str]:
        """The keys that precede a batch in its prompt, if that was looked up lately."""
        with self._lock:
            keys, index = self._positions.get(batch[0], ((), 0)) if batch else ((), 0)
        return keys[:index]
