"""The emergency layer, the memory layer, retries, and the HTTP client that layers share."""

import asyncio
import errno
import gzip
import io
import socket
from collections.abc import Awaitable, Callable

import httpx
import pytest

from tests.availability.stages import LocalServer, SystemClock, SystemRandom
from weft.api.server.asgi import Receive, Scope, Send
from weft.ledger.availability.circuit_breaker import CircuitBreaker
from weft.ledger.availability.layer import Cursor, LayerHealth
from weft.ledger.availability.layers import EmergencyLayer, HttpxHttp, MemoryLayer, RetryingLayer
from weft.ledger.availability.watched_layer import WatchedLayer
from weft.model.availability import Role
from weft.model.errors import BlobDamaged, Disconnected, LayerFailed, LayerRefused, LayerUnknown, TimedOut, Unreachable
from weft.runtime.closing import closing
from weft.runtime.interfaces import Answer
from weft.runtime.telemetry import Log
from weft.testing.faults import Fault

BLOB = b"a batch"


class Steps:
    """A clock that advances by a fixed step at each reading."""

    def __init__(self, step_ms: int) -> None:
        self._now_ms, self._step_ms = 0, step_ms

    def monotonic_ms(self) -> int:
        self._now_ms += self._step_ms
        return self._now_ms


@pytest.mark.parametrize(("took_ms", "health"), [(500, LayerHealth.HEALTHY), (501, LayerHealth.DEGRADED)])
def test_slow_memory_layer_is_degraded(took_ms: int, health: LayerHealth) -> None:
    layer = MemoryLayer(Steps(took_ms), SystemRandom())
    assert asyncio.run(layer.probe()) is health


async def test_memory_layer_fails_once_on_demand() -> None:
    layer = MemoryLayer(SystemClock(), SystemRandom())
    layer.fails_before = Fault.after(1)
    await layer.put(b"first")
    with pytest.raises(LayerFailed):
        await layer.put(b"second")
    await layer.put(b"second")


class Canned:
    """A server with one answer or one error."""

    def __init__(self, outcome: Answer | Exception) -> None:
        self.outcome = outcome

    async def send(self, method: str, url: str, **_: object) -> Answer:
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome

    async def close(self) -> None: ...


def answer(status: int, body: bytes = b"{}") -> Answer:
    return Answer(status, {}, body)


@pytest.mark.parametrize(
    ("outcome", "kind"),
    [
        (Unreachable("down"), LayerFailed),
        (Disconnected("cut"), LayerUnknown),
        (TimedOut("slow"), LayerUnknown),
        (answer(200, b'{"commitment": "' + b"0" * 64 + b'", "height": 1}'), LayerUnknown),
        (answer(200, b"not JSON"), LayerUnknown),
        (answer(500), LayerUnknown),
        (answer(504), LayerUnknown),
        (answer(503, b'{"error": "the disk is full"}'), LayerFailed),
        (answer(429), LayerFailed),
        (answer(401), LayerRefused),
        (answer(413), LayerRefused),
        (answer(422), LayerRefused),
    ],
)
def test_failed_put_is_classified(outcome: Answer | Exception, kind: type[LayerFailed]) -> None:
    layer = EmergencyLayer(Canned(outcome), SystemClock(), "http://server", None)
    with pytest.raises(LayerFailed) as failure:
        asyncio.run(layer.put(BLOB))
    assert type(failure.value) is kind


def test_blob_with_wrong_hash_is_rejected() -> None:
    layer = EmergencyLayer(Canned(answer(200, b"something else")), SystemClock(), "http://server", None)
    with pytest.raises(BlobDamaged):
        asyncio.run(layer.get((asyncio.run(MemoryLayer(SystemClock(), SystemRandom()).put(BLOB))).commitment))


@pytest.mark.parametrize(
    "page",
    [
        b'{"blobs": [], "next": 5, "is_end": false}',
        b'{"blobs": [], "next": 0, "is_end": false}',
        b'{"blobs": [{"commitment": "' + b"0" * 64 + b'", "height": 1, "size_bytes": 1}], "next": 9, "is_end": true}',
        b'{"blobs": [{"commitment": "nonsense", "height": 1, "size_bytes": 1}], "next": 1, "is_end": true}',
        b'{"blobs": "many"}',
    ],
)
def test_invalid_listing_is_rejected(page: bytes) -> None:
    layer = EmergencyLayer(Canned(answer(200, page)), SystemClock(), "http://server", None)
    with pytest.raises(LayerFailed):
        asyncio.run(layer.scan(Cursor(""), 10))


class Failing(MemoryLayer):
    """A layer whose puts fail with one error, and are counted."""

    def __init__(self, error: LayerFailed) -> None:
        super().__init__(SystemClock(), SystemRandom())
        self.error, self.asked = error, 0

    async def put(self, blob: bytes) -> object:  # type: ignore[override]
        self.asked += 1
        raise self.error


@pytest.mark.parametrize(
    ("error", "asked"),
    [(LayerFailed("nothing happened"), 4), (LayerUnknown("perhaps"), 1), (LayerRefused("no"), 1)],
)
def test_only_puts_without_effect_are_retried(error: LayerFailed, asked: int) -> None:
    failing = Failing(error)
    layer = RetryingLayer(failing, SystemClock(), retry_count=3, retry_delay_ms=1, timeout_ms=5_000)
    with pytest.raises(type(error)):
        asyncio.run(layer.put(BLOB))
    assert failing.asked == asked


def test_retries_inside_a_layer_are_counted() -> None:
    retrying = RetryingLayer(
        Failing(LayerFailed("no")), SystemClock(), retry_count=3, retry_delay_ms=1, timeout_ms=60_000
    )
    layer = WatchedLayer(CircuitBreaker(retrying), Role.SECONDARY, Log(io.StringIO(), lambda: 0))
    with pytest.raises(LayerFailed):
        asyncio.run(layer.put(BLOB))
    assert (layer.counts.post_count, layer.counts.retry_count) == (1, 3)


def test_no_retry_after_timeout() -> None:
    failing = Failing(LayerFailed("nothing happened"))
    layer = RetryingLayer(failing, SystemClock(), retry_count=3, retry_delay_ms=2_000, timeout_ms=1_000)
    with pytest.raises(LayerFailed):
        asyncio.run(layer.put(BLOB))
    assert failing.asked == 1


def request(handler: Callable[[httpx.Request], Awaitable[httpx.Response]], **options: int) -> Answer:
    async def main() -> Answer:
        limits = {"timeout_ms": 200, "answer_bytes_max": 10, **options}
        async with closing(HttpxHttp(transport=httpx.MockTransport(handler))) as http:
            return await http.send("GET", "http://server/", headers={}, body=b"", **limits)

    return asyncio.run(main())


def test_too_long_answer_is_cut_off() -> None:
    async def long(_: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=b"x" * 11)

    with pytest.raises(Disconnected, match="more than 10 bytes"):
        request(long)
    assert request(long, answer_bytes_max=11).body == b"x" * 11


def test_compressed_answer_is_not_inflated() -> None:
    async def compressed(asked: httpx.Request) -> httpx.Response:
        assert asked.headers["accept-encoding"] == "identity"
        return httpx.Response(200, headers={"content-encoding": "gzip"}, content=gzip.compress(b"x"))

    with pytest.raises(Disconnected, match="a compressed body"):
        request(compressed)


def test_lack_of_descriptors_is_named() -> None:
    async def exhausted(_: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("no") from OSError(errno.EMFILE, "Too many open files")

    with pytest.raises(Unreachable, match="Too many open files; raise its limits"):
        request(exhausted)


def test_slow_answer_times_out() -> None:
    async def slow(_: httpx.Request) -> httpx.Response:
        await asyncio.sleep(5)
        return httpx.Response(200)

    with pytest.raises(TimedOut):
        request(slow, timeout_ms=20)


async def test_hanging_server_leaves_connections_to_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.runtime.http.LAYER_CONNECTIONS_MAX", 4)

    async def respond(_: Scope, __: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"ok"})

    running, http = LocalServer(), HttpxHttp()
    await running.start(respond)

    async def ask_for(url: str, timeout_ms: int) -> Answer:
        return await http.send("GET", url, headers={}, body=b"", timeout_ms=timeout_ms, answer_bytes_max=10)

    # The kernel accepts these connections but no process does, as when the server is stopped.
    with socket.create_server(("127.0.0.1", 0), backlog=64) as hung:
        url = f"http://127.0.0.1:{hung.getsockname()[1]}/"
        waiting = [asyncio.ensure_future(ask_for(url, 5_000)) for _ in range(12)]
        await asyncio.sleep(0.1)
        assert (await ask_for(running.url, 1_000)).body == b"ok"
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
    await http.close()
    await running.stop()


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (httpx.ConnectError("no"), Unreachable),
        (httpx.ConnectTimeout("no"), Unreachable),
        (httpx.PoolTimeout("no"), Unreachable),
        (httpx.ReadTimeout("no"), TimedOut),
        (httpx.WriteError("no"), Disconnected),
        (httpx.RemoteProtocolError("no"), Disconnected),
    ],
)
def test_connection_errors_are_classified(error: httpx.HTTPError, kind: type[Exception]) -> None:
    async def fail(_: httpx.Request) -> httpx.Response:
        raise error

    with pytest.raises(kind):
        request(fail)
