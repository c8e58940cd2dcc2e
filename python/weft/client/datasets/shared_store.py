"""Gets blocks from the pool, and fetches each missing one only once in the whole cluster.

The client that misses a block first *claims* it at the block's lender. The others wait until it is stored. A claim is
a short lease that is renewed during the fetch, so the others take over soon if its holder is killed.
"""

import logging
import math
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import groupby
from typing import Final

from weft.client.cache_link import CacheLink
from weft.client.connection.session import Session
from weft.dataplane import CacheClient
from weft.model.errors import InvalidField, WeftError
from weft.runtime import forked_children
from weft.runtime.periodic import PeriodicTasks

_TIMEOUT_MS: Final = 3_000
"""Far longer than for other caches: a busy lender still answers sooner than the source does to every host."""
_LEASE_MS: Final = 5_000
_RENEWAL_S: Final = 1.0
_WAIT_S_MAX: Final = 60.0
"""After this time, a reader no longer waits for another, whose source may be hung."""
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.002, 0.05
_TAKEN: Final = -1

_log = logging.getLogger("weft.client.cache")


class SharedStore:
    """One cache of the cluster. If it cannot be opened, everything is fetched. Thread-safe and fork-safe."""

    def __init__(self, connect: Callable[[], Session], name: str) -> None:
        self._link: CacheLink | None = None
        try:
            self._link = CacheLink(connect(), name, None, _TIMEOUT_MS)
        except InvalidField:
            raise
        except WeftError as error:
            _log.warning("cache %r cannot be used, so all files are read from their source: %s", name, error)
        self.inherit()
        forked_children.remember(self)

    def inherit(self) -> None:
        """Start without claims, as a forked child must."""
        self._claims: dict[object, Sequence[bytes]] = {}
        # The thread must not keep this alive.
        PeriodicTasks("weft claims", [partial(_renew, weakref.ref(self))]).start()

    @property
    def has_lenders(self) -> bool:
        """Whether anything can be stored."""
        return self._link is not None and self._link.lender_count > 0

    def fill(self, keys: Sequence[bytes], buffers: Sequence[memoryview], fetch: Callable[[range], None]) -> None:
        """Fill the buffers of consecutive blocks. `fetch` fills some of them from the source, or raises."""

        def still_missing(numbers: Sequence[int]) -> list[int]:
            hits = self._call(
                lambda client: client.get_fetched(*_chosen(numbers, keys, buffers), True), [False] * len(numbers)
            )
            return [number for number, is_hit in zip(numbers, hits, strict=True) if not is_hit]

        missing, deadline_s, failures = still_missing(range(len(keys))), time.monotonic() + _WAIT_S_MAX, 0
        while missing:
            # Whoever gets the first block claims the rest, so that one request to the source brings them all.
            first, *rest = missing
            if failures < 2 and self._await_turn(keys[first], buffers[first], deadline_s, is_data=True) is not None:
                missing = still_missing(missing)
                failures += missing[:1] == [first]
                continue
            claims = self._claim(*_chosen(rest, keys, buffers), is_data=True) if rest else []
            is_overdue = failures >= 2 or time.monotonic() > deadline_s
            own = [first, *(number for number, claim in zip(rest, claims, strict=True) if claim is None or is_overdue)]
            with self._claimed([keys[number] for number in own]):
                for _, run in groupby(enumerate(own), lambda pair: pair[1] - pair[0]):
                    numbers = [number for _, number in run]
                    fetch(range(numbers[0], numbers[-1] + 1))
                self._put(*_chosen(own, keys, buffers), 0, is_data=True)
            missing = [number for number in rest if number not in own]

    def record(self, key: bytes, lifetime_s: float, fetch: Callable[[], bytes]) -> bytes:
        """Metadata of any size. It expires so long after its fetch has begun."""
        if (size := self._await_turn(key, memoryview(b""), time.monotonic() + _WAIT_S_MAX, is_data=False)) is not None:
            stored = bytearray(size)
            if self._call(lambda client: client.get_fetched([key], [stored], False), [False])[0]:
                return bytes(stored)
        with self._claimed([key]):
            expires_s, content = time.monotonic() + lifetime_s, fetch()
            lasts_ms = 0 if math.isinf(lifetime_s) else max(1, int(1_000 * (expires_s - time.monotonic())))
            self._put([key], [memoryview(content)], lasts_ms, is_data=False)
        return content

    def renew_claims(self) -> None:
        """Extend the leases of the fetches in progress."""
        if keys := [key for claimed in list(self._claims.values()) for key in claimed]:
            self._call(lambda client: client.renew_claims(keys, _LEASE_MS), None)

    def _await_turn(self, key: bytes, buffer: memoryview, deadline_s: float, *, is_data: bool) -> int | None:
        """The block's size once it is stored, or None once this client is to fetch it."""
        pause_s = _PAUSE_S_MIN
        while (claim := self._claim([key], [buffer], is_data=is_data)[0]) == _TAKEN:
            if time.monotonic() > deadline_s:
                return None
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, _PAUSE_S_MAX)
        return claim

    def _claim(self, keys: Sequence[bytes], buffers: Sequence[memoryview], *, is_data: bool) -> list[int | None]:
        granted: list[int | None] = [None] * len(keys)
        return self._call(lambda client: client.claim(keys, buffers, _LEASE_MS, is_data), granted)

    def _put(self, keys: Sequence[bytes], buffers: Sequence[memoryview], lasts_ms: int, *, is_data: bool) -> None:
        self._call(lambda client: client.put_fetched(keys, buffers, lasts_ms, is_data), None)

    @contextmanager
    def _claimed(self, keys: Sequence[bytes]) -> Iterator[None]:
        self._claims[token := object()] = keys
        try:
            yield
        except BaseException:
            del self._claims[token]
            self._call(lambda client: client.remove(keys), [False])
            raise
        del self._claims[token]

    def _call[T](self, request: Callable[[CacheClient], T], without_cache: T) -> T:
        if self._link is not None:
            with suppress(WeftError):
                return self._link.call(request)
        return without_cache


def _chosen(
    numbers: Sequence[int], keys: Sequence[bytes], buffers: Sequence[memoryview]
) -> tuple[list[bytes], list[memoryview]]:
    return [keys[number] for number in numbers], [buffers[number] for number in numbers]


def _renew(store: "weakref.ref[SharedStore]") -> float | None:
    if (alive := store()) is None:
        return None
    alive.renew_claims()
    return _RENEWAL_S
