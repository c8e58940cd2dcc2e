"""Extents that programs read over a slow path are migrated to a nearer node."""

import contextlib
import random
import socket
import statistics
import threading
import time
from functools import partial

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from tests.process.lenders.test_replicas import holders
from weft.client.regions.attachment import Attachment

pytestmark = [pytest.mark.process, pytest.mark.long]

DELAY_S = 0.002


class SlowPath:
    """A proxy that forwards connections to another port with a delay."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._server.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._server.accept()
                far = socket.create_connection(("127.0.0.1", self._target))
                for one, other in ((near, far), (far, near)):
                    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._pass_on, args=(one, other), daemon=True).start()

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        with source, target, contextlib.suppress(OSError):
            while data := source.recv(MIB):
                time.sleep(DELAY_S)
                target.sendall(data)

    def close(self) -> None:
        self._server.close()


def read_us(memory: Attachment, offsets: range) -> float:
    """Return the median time of reading random pages."""
    rng, times = random.Random(1), []
    for _ in range(200):
        offset = rng.choice(offsets)
        began_s = time.perf_counter()
        memory.read(offset, 1)
        times.append(1e6 * (time.perf_counter() - began_s))
        memory.forget(offset, 4096)
    return statistics.median(times)


def test_hot_extent_migrates_off_slow_path(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    port = pool.nodes["b"].port
    path, register = SlowPath(port), partial(pool.cluster.coordinator.register_endpoint, "b", "127.0.0.1")
    with contextlib.closing(path), contextlib.ExitStack() as stack:
        pool.cluster.ask(register(path.port))
        # Other tests use the node too.
        stack.callback(lambda: pool.cluster.ask(register(port)))
        region = pool.filled("far", content_of(16 * MIB))
        slow = next(index for index, nodes in enumerate(holders(region)) if nodes == ["b"])
        # Extents of one band hold its stripes in turn.
        offsets = range(slow * 2 * MIB, (slow + 1) * 2 * MIB, 4096)
        everywhere = range(0, region.size_bytes, 4096)
        with region.attach("read", local="8MiB") as memory:
            before_us = read_us(memory, offsets)

            def has_moved() -> bool:
                read_us(memory, everywhere)
                return not any("b" in nodes for nodes in holders(region))

            wait_until(has_moved, deadline_s=2 * DEADLINE_S)
            assert read_us(memory, offsets) < before_us / 3
            generation = region.layout.generation
            ends_at = time.monotonic() + 12
            while time.monotonic() < ends_at:
                read_us(memory, everywhere)
            assert region.refresh().layout.generation == generation
