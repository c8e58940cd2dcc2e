"""`Client` and `AsyncClient`: one method for each operation of the coordinator.

    client = weft.Client()                                     # 127.0.0.1:8080, or WEFT_COORDINATOR
    client.register_storage_node(id="n1", zone="a", addr="10.0.0.1:50051", capacity_gb=100)
    client.get_placement("abc123", rf=2)                       # ["n1"]
    for event in client.events(since=17): ...

The arguments of a method are the fields of the route's path, query and body; it returns the reply. Refusals are raised
as the exception class of their code. Temporary failures are retried for `timeout` seconds, under the same
request id if the first attempt may have arrived.
"""

import os
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, Self

from msgspec import structs

from weft import config
from weft.api.client import coordinator_api
from weft.api.client.call import ApiCall, build_call
from weft.api.client.event_stream import FOLLOW_PAUSE_S, QUIET_S, EventStream, Outage
from weft.api.client.flow import Flow, now, run, run_async
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.api.client.interfaces import AsyncClock, AsyncStreamingHttp, Rng, StreamingHttp, SyncClock
from weft.api.client.operations import AsyncOperations, Operations
from weft.api.client.retry import perform
from weft.api.client.system_clock import AsyncSystemClock, SyncSystemClock, system_rng
from weft.api.client.token_source import TokenSource
from weft.api.events import EventInfo
from weft.model.durations import seconds_of
from weft.model.errors import WeftError
from weft.model.url_redaction import redact
from weft.runtime.closing import Closeable

_CLOSED: Final = "the client was closed while it streamed events; keep it open until the iteration ends"
_ABOUT_ONE_COORDINATOR: Final = frozenset(
    {"show_health", "show_metrics", "show_state", "rebuild_state", "complain_of_writer"}
)
"""A client that was given a single URL sends these only there, as a program that monitors each coordinator expects."""


class Client(Operations, Closeable):
    """A client for the coordinator's HTTP API. It is thread-safe, and closes its connections as a context manager.

    Args:
        url: The coordinator's URL, or a comma-separated list. Default: as for `weft.connect`.
        token: The bearer token. Default: WEFT_TOKENS, then the one derived from the secret.
        timeout: Seconds for each request, including retries. Default: 10.
        http: Replaces the HTTP connections, for tests.
        clock: Replaces the clock, for tests.
        chance: Replaces the random number generator, for tests.

    Raises:
        Misconfigured: The URL is not an address.
        BadArgument: The timeout is negative or not finite.

    >>> with weft.Client(timeout=30) as client:
    ...     client.found_cluster(name="lab").cluster_name
    'lab'
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        timeout: float | None = None,
        http: StreamingHttp | None = None,
        clock: SyncClock | None = None,
        chance: Rng | None = None,
    ) -> None:
        self._token = TokenSource(token)
        self._timeout_s = seconds_of(timeout, coordinator_api.TIMEOUT_S, "timeout")
        urls = () if http else config.coordinator_urls(os.environ, url)
        self._url = urls[0] if urls else url
        self._names_one = url is not None and len(urls) <= 1
        self._http = http or SyncHttpxHttp(*urls)
        self._clock = clock or SyncSystemClock()
        self._rng = chance or system_rng()
        self._close_count = 0

    def __repr__(self) -> str:
        return _describe(self, self._url)

    def call(
        self,
        operation: str,
        /,
        *,
        body: Any = None,
        timeout: float | None = None,
        **values: Any,
    ) -> Any:
        """Call an HTTP API operation. Raises `BadArgument` for what the route does not take."""
        timeout_s = seconds_of(timeout, self._timeout_s, "timeout")
        flow = _call_flow(build_call(operation, values, body, self._token.current()), timeout_s, self._names_one)
        return run(flow, self._http, self._clock, self._rng)

    def events(self, since: int | str = 0, *, follow: bool = True) -> Iterator[EventInfo]:
        """Yield every event after a position in the log; with `follow`, keep streaming new events.

        Reconnects when a connection ends. Raises errors that last longer than the timeout, and PositionCompacted when
        the log no longer reaches back that far. Raises RuntimeError if the client is closed during the iteration.
        """
        stream = EventStream(since, follow=follow, token=self._token.current())
        outage, close_count = Outage(self._timeout_s, self._clock.now_s()), self._close_count
        while self._close_count == close_count:
            try:
                with self._http.stream(stream.request(f"{self._rng.getrandbits(64):016x}"), QUIET_S) as answer:
                    if answer.status != 200:
                        stream.check(answer.status, answer.headers, b"".join(answer.parts))
                    for part in answer.parts:
                        outage.end()
                        yield from stream.feed(part)
                        if follow and self._close_count != close_count:
                            break  # `close` misses a stream that is still connecting.
                if not follow:
                    return
            except WeftError as error:
                if self._close_count == close_count and not outage.tolerates(error, self._clock.now_s()):
                    raise
            self._clock.sleep(FOLLOW_PAUSE_S)
        raise RuntimeError(_CLOSED)

    def close(self) -> None:
        """Close the connections."""
        self._close_count += 1
        self._http.close()


class AsyncClient(AsyncOperations):
    """The asynchronous version of `Client`."""

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        timeout: float | None = None,
        http: AsyncStreamingHttp | None = None,
        clock: AsyncClock | None = None,
        chance: Rng | None = None,
    ) -> None:
        self._token = TokenSource(token)
        self._timeout_s = seconds_of(timeout, coordinator_api.TIMEOUT_S, "timeout")
        urls = () if http else config.coordinator_urls(os.environ, url)
        self._url = urls[0] if urls else url
        self._names_one = url is not None and len(urls) <= 1
        self._http = http or AsyncHttpxHttp(*urls)
        self._clock = clock or AsyncSystemClock()
        self._rng = chance or system_rng()
        self._close_count = 0

    def __repr__(self) -> str:
        return _describe(self, self._url)

    async def call(
        self,
        operation: str,
        /,
        *,
        body: Any = None,
        timeout: float | None = None,  # noqa: ASYNC109 - it bounds the retries, as in `Client`.
        **values: Any,
    ) -> Any:
        """Call an HTTP API operation. Raises `BadArgument` for what the route does not take."""
        timeout_s = seconds_of(timeout, self._timeout_s, "timeout")
        flow = _call_flow(build_call(operation, values, body, self._token.current()), timeout_s, self._names_one)
        return await run_async(flow, self._http, self._clock, self._rng)

    async def events(self, since: int | str = 0, *, follow: bool = True) -> AsyncIterator[EventInfo]:
        """Yield every event after a position in the log, as `Client.events` does. To stop it, cancel its task."""
        stream = EventStream(since, follow=follow, token=self._token.current())
        outage, close_count = Outage(self._timeout_s, self._clock.now_s()), self._close_count
        while self._close_count == close_count:
            try:
                request = stream.request(f"{self._rng.getrandbits(64):016x}")
                async with self._http.stream(request, QUIET_S) as answer:
                    if answer.status != 200:
                        body = b"".join([part async for part in answer.parts])
                        stream.check(answer.status, answer.headers, body)
                    async for part in answer.parts:
                        outage.end()
                        for event in stream.feed(part):
                            yield event
                        if follow and self._close_count != close_count:
                            break  # `close` misses a stream that is still connecting.
                if not follow:
                    return
            except WeftError as error:
                if self._close_count == close_count and not outage.tolerates(error, self._clock.now_s()):
                    raise
            await self._clock.sleep(FOLLOW_PAUSE_S)
        raise RuntimeError(_CLOSED)

    async def close(self) -> None:
        """Close the connections."""
        self._close_count += 1
        await self._http.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _call_flow(call: ApiCall[Any], timeout_s: float, names_one: bool) -> Flow[Any]:
    """The flow of one call. Its deadline is the timeout plus the time the coordinator was asked to wait."""
    if names_one and call.operation in _ABOUT_ONE_COORDINATOR:
        call = structs.replace(call, is_pinned=True)
    started_s = yield from now()
    return (yield from perform(call, started_s + timeout_s + call.wait_ms / 1_000))


def _describe(client: object, url: str | None) -> str:
    """A client as a notebook shows it. A user and a password in the URL are left out."""
    return f"<{type(client).__name__} of the coordinator at {redact(url)}>"
