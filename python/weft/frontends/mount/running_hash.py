"""Hashes a file in another thread while a program writes it from start to end, so that `close` need not."""

import hashlib
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from weft.model.constants import MIB
from weft.model.object import ObjectHash

_BATCH_BYTES: Final = MIB
"""Enough to be worth a change of threads. A file keeps at most two batches in memory."""
_BATCH_WRITES: Final = 4096
"""Each takes some memory besides its bytes."""
_UNJOINED_MAX: Final = 16
"""The writes of a batch that has more are joined before they are hashed."""
_threads: Final = ThreadPoolExecutor(4, thread_name_prefix="weft hash")


class RunningHash:
    """The SHA-256 of a file's start, as far as it was written in order. Not thread-safe: callers need a lock."""

    _batch: list[bytes]
    _batch_bytes: int
    _hashing: Future[None] | None

    def __init__(self) -> None:
        self._restart()

    def invalidate(self, offset: int) -> None:
        """Note that bytes from this offset on are about to change."""
        if offset < self._size_bytes:
            self._restart()

    def add(self, offset: int, data: bytes) -> None:
        """Note a completed write."""
        if offset != self._size_bytes:
            return
        self._size_bytes += len(data)
        self._batch.append(data)
        self._batch_bytes += len(data)
        if self._batch_bytes >= _BATCH_BYTES or len(self._batch) >= _BATCH_WRITES:
            self._await_batch()
            self._hashing = _threads.submit(_update, self._hash.update, self._take_batch())

    def result(self, file_bytes: int) -> ObjectHash | None:
        """The hash of the file, which has this size; None unless all of it was written in order."""
        if file_bytes != self._size_bytes:
            return None
        self._await_batch()
        _update(self._hash.update, self._take_batch())
        return ObjectHash(self._hash.hexdigest())

    def _take_batch(self) -> list[bytes]:
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        return batch

    def _await_batch(self) -> None:
        if self._hashing is not None:
            self._hashing.result()

    def _restart(self) -> None:
        self._hash = hashlib.sha256()
        self._size_bytes = 0
        self._batch, self._batch_bytes = [], 0
        self._hashing = None


def _update(update: Callable[[bytes], None], batch: list[bytes]) -> None:
    """Each update takes the GIL from the writer's thread, so small writes are joined. Large ones are not copied."""
    for data in [b"".join(batch)] if len(batch) > _UNJOINED_MAX else batch:
        update(data)
