"""Interfaces for what the client needs from outside: HTTP, a clock and randomness. The creator of a client passes them
in.

The rest of the package sees HTTP only as `Request` and `Response`. An implementation raises Unreachable when no
connection could be made (the request did not arrive), and Disconnected or TimedOut when it may have arrived.
"""

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Protocol

from msgspec import Struct


class Request(Struct, frozen=True, kw_only=True):
    """One HTTP request to the coordinator; `target` is the path with its query.

    `at` is the address of the writer, if a follower named it. A request that `is_pinned` is meant for that
    coordinator only, or without `at` for the configured one.
    """

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | None
    at: str | None = None
    is_pinned: bool = False


class Response(Struct, frozen=True, kw_only=True):
    """An answer with any status; header names are lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class Streamed(Struct, frozen=True, kw_only=True):
    """A streamed answer: its status, and its parts as they arrive."""

    status: int
    headers: Mapping[str, str]
    parts: Iterator[bytes]


class AsyncStreamed(Struct, frozen=True, kw_only=True):
    """A streamed answer, for asyncio."""

    status: int
    headers: Mapping[str, str]
    parts: AsyncIterator[bytes]


class SyncHttp(Protocol):
    """Sends requests to one coordinator."""

    def send(self, request: Request, timeout_s: float) -> Response:
        """Return the response within the timeout. Safe to call from several threads."""

    def close(self) -> None:
        """Close the connections."""


class AsyncHttp(Protocol):
    """Sends requests to one coordinator, for asyncio."""

    async def send(self, request: Request, timeout_s: float) -> Response:
        """Return the response within the timeout."""

    async def close(self) -> None:
        """Close the connections."""


class StreamingHttp(SyncHttp, Protocol):
    """Sends requests, and also reads streamed answers."""

    def stream(self, request: Request, quiet_s: float) -> AbstractContextManager[Streamed]:
        """The response as it arrives. Fails after `quiet_s` without a byte."""


class AsyncStreamingHttp(AsyncHttp, Protocol):
    """Sends requests, and also reads streamed answers, for asyncio."""

    def stream(self, request: Request, quiet_s: float) -> AbstractAsyncContextManager[AsyncStreamed]:
        """The response as it arrives. Fails after `quiet_s` without a byte."""


class SyncClock(Protocol):
    """A monotonic clock that can also wait."""

    def now_s(self) -> float:
        """Seconds since an arbitrary start."""

    def sleep(self, duration_s: float) -> None:
        """Wait."""


class AsyncClock(Protocol):
    """A monotonic clock that can also wait, for asyncio."""

    def now_s(self) -> float:
        """Seconds since an arbitrary start."""

    async def sleep(self, duration_s: float) -> None:
        """Wait while other tasks run."""


class Rng(Protocol):
    """A source of randomness, such as `random.Random`."""

    def random(self) -> float:
        """A number from 0 up to 1."""

    def getrandbits(self, k: int, /) -> int:
        """A number of `k` random bits."""
