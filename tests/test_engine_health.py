"""Health checks and model discovery, against HTTP servers that misbehave."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from weft.model.engine_pool import PoolSnapshot
from weft.runtime.engines import health as engine_health
from weft.runtime.engines.handoff_files import Handoff, HandoffFile, to_snapshot
from weft.runtime.engines.health import EngineHealth


class Engine:
    """An HTTP server and its checks. It returns `statuses` for /health in turn, and repeats the last."""

    def __init__(self, statuses: list[int], models: bytes) -> None:
        self.statuses, self.models = statuses, models
        self.requests: list[bytes] = []
        self.remarks: list[str] = []
        self.health = EngineHealth(lambda: None, self.remarks.append)
        self.described: PoolSnapshot

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            self.requests.append(request := await reader.read(4_096))
            status, body = 200, self.models if request.startswith(b"GET /v1/models ") else b""
            if request.startswith(b"GET /health "):
                status = self.statuses.pop(0) if len(self.statuses) > 1 else self.statuses[0]
            writer.write(b"HTTP/1.1 %d X\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body))
        finally:
            writer.close()

    async def until(self, condition: Callable[[PoolSnapshot], bool]) -> PoolSnapshot:
        async with asyncio.timeout(20):
            while True:
                if condition(pool := self.health.apply(self.described)):
                    return pool
                await asyncio.sleep(0.005)


@asynccontextmanager
async def checked(*statuses: int, models: bytes = b"", listed: tuple[str, ...] = ()) -> AsyncIterator[Engine]:
    engine = Engine(list(statuses), models)
    async with await asyncio.start_server(engine.serve, "127.0.0.1", 0) as server:
        url = f"http://user:hush@127.0.0.1:{server.sockets[0].getsockname()[1]}/v1/"
        handoff = Handoff(url=url, models_available=list(listed))
        engine.described = to_snapshot(handoff)
        engine.health.follow([HandoffFile(name="e.json", handoff=handoff)], [engine.described])
        try:
            yield engine
        finally:
            await engine.health.stop()


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_health, "CHECK_MS", 20)


async def test_engine_is_ready_only_while_it_passes() -> None:
    async with checked(503, models=b'{"data": [{"id": "m"}]}') as engine:
        unchecked = engine.health.apply(engine.described)
        assert (unchecked.ready, unchecked.is_unresponsive) == (False, False)
        await engine.until(lambda pool: pool.is_unresponsive)
        engine.statuses = [200]
        await engine.until(lambda pool: pool.ready)
        engine.statuses = [500]
        assert (await engine.until(lambda pool: pool.is_unresponsive)).models_available == ("m",)
    assert "status 503" in engine.remarks[0]
    assert "hush" not in str(engine.remarks)
    assert b"authorization" not in b"".join(engine.requests).lower()


async def test_single_failures_and_client_errors_pass() -> None:
    async with checked(401, 500, 404, 500, 200, 200) as engine:
        assert (await engine.until(lambda _: len(engine.statuses) == 1)).ready
    assert engine.remarks == []


@pytest.mark.parametrize(
    ("body", "listed", "expected"),
    [
        (b"<html>\xff", (), ()),
        (b'{"data": null}', (), ()),
        (json.dumps({"data": [{"id": name} for name in ("", "x" * 257, "m", "m")]}).encode(), (), ("m",)),
        (b'{"data": [{"id": "m"}]}', ("own",), ("own",)),
    ],
    ids=["html", "null", "invalid names", "file wins"],
)
async def test_model_discovery(body: bytes, listed: tuple[str, ...], expected: tuple[str, ...]) -> None:
    async with checked(200, models=body, listed=listed) as engine:
        assert (await engine.until(lambda pool: pool.ready)).models_available == expected
