"""Three nodes, one of them partitioned from the coordinator: it goes offline, and returns when the partition heals."""

import asyncio
import contextlib
import json
import threading
import time
from collections.abc import Coroutine, Iterator
from typing import Any

import pytest

from harness.waiting import seconds_until, wait_until
from tests.process.cluster.test_cloud_nodes import BEAT_S, TIMEOUT_MS, Cloud, cloud
from weft.runtime.waiting import wait_for_first

__all__ = ["cloud"]


pytestmark = pytest.mark.process


class Link:
    """A proxy of a port on this machine. While it is cut it drops all bytes and keeps connections open."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._open = True
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._serving: set[asyncio.Task[None]] = set()
        self._server = self._run(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        """Drop all bytes. Connections stay open."""
        self._open = False

    def heal(self) -> None:
        """Forward bytes again, and end old connections, because they have lost bytes."""
        self._run(self._end_all())
        self._open = True

    def close(self) -> None:
        self._run(self._shut())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
        self._loop.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task, writers = asyncio.current_task(), [writer]
        assert task is not None
        self._serving.add(task)
        # asyncio logs a handler that ends cancelled as a failure, so this one returns.
        with contextlib.suppress(OSError, asyncio.CancelledError):
            there_reader, there_writer = await asyncio.open_connection("127.0.0.1", self._port)
            writers.append(there_writer)
            await wait_for_first(self._pump(reader, there_writer), self._pump(there_reader, writer))
        for one in writers:
            one.transport.abort()
            with contextlib.suppress(OSError):
                await one.wait_closed()
        self._serving.discard(task)

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                if self._open:
                    writer.write(data)
                    await writer.drain()

    async def _end_all(self) -> None:
        """End every connection, and return when their sockets are closed."""
        serving = list(self._serving)
        for task in serving:
            task.cancel()
        await asyncio.gather(*serving)

    async def _shut(self) -> None:
        self._server.close()
        await self._end_all()

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(10)


@pytest.fixture
def link(cloud: Cloud) -> Iterator[Link]:
    made = Link(cloud.port)
    yield made
    made.close()


def test_partitioned_node_goes_offline_and_returns(
    cloud: Cloud,
    link: Link,
) -> None:
    coordinator = cloud.start_coordinator()
    for name in ("a", "b"):
        cloud.start(name)
    cut_off = cloud.start("c", ORCHESTRATORD_URL=f"http://127.0.0.1:{link.port}")
    for name in ("a", "b", "c"):
        cloud.engine(name)
    wait_until(lambda: all(node["bindings"] for node in cloud.nodes_by_id().values()))
    assert {placed_on(cloud) for _ in range(3)} == {"a", "b", "c"}

    link.cut()
    took_s = seconds_until(lambda: cloud.status("c") == "Offline")
    assert took_s >= TIMEOUT_MS / 1_000 - BEAT_S
    assert [cloud.status(name) for name in ("a", "b")] == ["Online", "Online"]
    assert {placed_on(cloud) for _ in range(4)} == {"a", "b"}
    wait_until(lambda: cloud.nodes_by_id()["c"]["bindings"] == [])
    ends_s = time.monotonic() + TIMEOUT_MS / 1_000
    wait_until(lambda: time.monotonic() >= ends_s)

    link.heal()
    wait_until(lambda: cloud.status("c") == "Online")
    wait_until(lambda: cloud.nodes_by_id()["c"]["bindings"] != [])
    wait_until(lambda: placed_on(cloud) == "c")
    assert (cut_off.process.poll(), coordinator.process.poll()) == (None, None)
    lost = [line for line in map(json.loads, log_lines(coordinator.lines)) if line["event"] == "node offline"]
    assert [line["node_id"] for line in lost] == ["c"]


def placed_on(cloud: Cloud) -> str | None:
    """Return the node of a new placement."""
    return cloud.ask("POST", "/v2/placements", {}).json().get("node_id")


def log_lines(lines: list[str]) -> list[str]:
    return [line for line in lines if line.startswith("{")]
