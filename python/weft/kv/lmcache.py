"""A store for LMCache's `native_plugin`, which vLLM, SGLang and TensorRT-LLM can use. Nothing of LMCache is imported.

    lmcache server … --l2-adapter '{"type": "native_plugin", "module_path": "weft.kv", "class_name": "Blocks",
                                    "adapter_params": {"cache": "chat", "name": "llama-3.1-8b-bf16"}}'

LMCache submits batches without waiting, and learns from an eventfd that some have ended. Every batch must end, because
LMCache has no deadline of its own.
"""

import itertools
import os
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from weft.client.cluster import connect
from weft.kv.prompts import RecentPrompts
from weft.kv.weights import weights_name

Completion = tuple[int, bool, str, list[bool] | None]
"""A batch's number, whether it succeeded, why not, and a result for each key."""


class Blocks:
    """The arguments are LMCache's `adapter_params`.

    `name` is required, and is a prefix for every key. LMCache's keys have only the model's path, so engines with
    different revisions, quantizations, data types or attention layouts need different names.
    """

    def __init__(
        self,
        cache: str,
        *,
        name: str = "",
        size: int | str | None = None,
        coordinator: str | None = None,
        workers: int = 4,
        timeout: float | None = None,
    ) -> None:
        self._prefix = f"{weights_name(name, 'adapter_params')}/"
        self._cluster = connect(coordinator)
        self._cache = self._cluster.cache(cache, size, timeout=timeout)
        self._prompts = RecentPrompts()
        # A look-up delays a request, so it does not wait behind bytes that are moved.
        self._movers = ThreadPoolExecutor(workers, thread_name_prefix="weft blocks")
        self._finders = ThreadPoolExecutor(workers, thread_name_prefix="weft look-ups")
        self._event = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._numbers = itertools.count(1)
        self._ended: deque[Completion] = deque()

    def event_fd(self) -> int:
        """The descriptor that becomes readable when a batch has ended."""
        return self._event

    def submit_batch_exists(self, keys: Sequence[str]) -> int:
        """Begin to look keys up. Returns the batch's number."""
        return self._submit(self._finders, self._look_up, keys)

    def submit_batch_delete(self, keys: Sequence[str]) -> int:
        """Begin to remove blocks."""
        return self._submit(self._finders, self._cache.drop, keys)

    def submit_batch_get(self, keys: Sequence[str], views: Sequence[memoryview]) -> int:
        """Begin to read blocks into LMCache's memory."""
        get = partial(self._cache.get, immutable=True)
        return self._submit(self._movers, partial(self._move, get, views), keys)

    def submit_batch_set(self, keys: Sequence[str], views: Sequence[memoryview]) -> int:
        """Begin to store blocks. The batch fails only if none is stored, because LMCache logs every key of one that
        does."""
        return self._submit(self._movers, partial(self._move, self._cache.put, views), keys, needs_any=True)

    def drain_completions(self) -> list[Completion]:
        """The batches that have ended since the last call."""
        with suppress(BlockingIOError):
            os.eventfd_read(self._event)
        return [self._ended.popleft() for _ in range(len(self._ended))]

    def close(self) -> None:
        """Wait for running batches, whose memory LMCache frees afterwards, and close the connections."""
        self._movers.shutdown()
        self._finders.shutdown()
        self._cache.close()
        self._cluster.close()
        if self._event >= 0:
            os.close(self._event)
            self._event = -1

    def _look_up(self, keys: Sequence[str]) -> list[bool]:
        self._prompts.remember(keys)
        return self._cache.exists(keys, immutable=True)

    def _move(
        self,
        move: Callable[[Sequence[str], Sequence[memoryview]], list[bool]],
        views: Sequence[memoryview],
        keys: Sequence[str],
    ) -> list[bool]:
        moved = move(keys, views)
        if earlier := self._prompts.before(keys):
            self._cache.touch(earlier)
        return moved

    def _submit(
        self,
        threads: ThreadPoolExecutor,
        work: Callable[[Sequence[str]], list[bool]],
        keys: Sequence[str],
        *,
        needs_any: bool = False,
    ) -> int:
        number = next(self._numbers)

        def run() -> None:
            try:
                results = work([self._prefix + key for key in keys])
                has_failed = needs_any and bool(keys) and not any(results)
                reason = f"no lender of cache {self._cache.name!r} took a block; see `weft cache list`" * has_failed
                self._ended.append((number, not has_failed, reason, results))
            except Exception as error:
                self._ended.append((number, False, str(error), None))
            os.eventfd_write(self._event, 1)

        threads.submit(run)
        return number
