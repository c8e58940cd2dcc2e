"""Threads and tasks that run for the life of a process continue after an unexpected exception."""

import asyncio
import contextlib
import queue
import socket
import struct
import threading
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
import uvloop

from tests.availability.lab import Lab, live
from weft.agent.objects import service
from weft.api.client.encryption import PROBE
from weft.api.client.http import AsyncHttpxHttp
from weft.dataplane.lender import Message
from weft.model.errors import Disconnected, WeftError
from weft.runtime import periodic, restarting
from weft.runtime.http import HttpxHttp


async def test_task_is_restarted(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(restarting, "RESTART_S", 0)
    failures = [OSError("once"), KeyError("twice")]

    async def work() -> None:
        if failures:
            raise failures.pop()

    await asyncio.wait_for(restarting.keep_running("the work", work), 30)
    assert (failures, caplog.text.count("the work failed")) == ([], 2)


def test_periodic_task_runs_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periodic, "_AGAIN_S", 0)
    done = threading.Event()
    steps = iter([Mock(side_effect=OSError), done.set])
    tasks = periodic.PeriodicTasks("test", [lambda: next(steps)()])
    tasks.start()
    assert done.wait(30)
    tasks.stop()


@pytest.mark.parametrize("failing", ["receive", "expire"])
def test_object_service_answers_after_many_errors(monkeypatch: pytest.MonkeyPatch, failing: str) -> None:
    monkeypatch.setattr(service, "_LOOK_MS", 1)
    # More than there are workers, so that a worker lost with each error would show.
    errors = [OSError("Input/output error")] * 100
    refused: queue.Queue[str] = queue.Queue()

    def step(name: str, result: Any) -> Any:
        if name == failing and errors:
            raise errors.pop()
        return result

    question = Message(sender="peer", topic=7, payload=b"", ticket=(1, 2, 3))
    inbox = Mock(receive=lambda _: step("receive", None if errors else question))
    inbox.refuse = lambda _ticket, code, _detail: refused.put(code)
    server = service.ObjectServer(inbox, Mock(expire=lambda: step("expire", []), next_waiting=lambda: None))
    try:
        assert refused.get(timeout=30) == "not_supported"
    finally:
        server.close()


async def test_fatal_exception_is_not_restarted() -> None:
    async def work() -> None:
        raise KeyError("fatal")

    with pytest.raises(KeyError):
        await asyncio.wait_for(restarting.keep_running("the work", work, fatal=(KeyError,)), 30)


@pytest.mark.parametrize("name", ["writer", "terms"])
def test_coordinator_stops_if_a_task_that_changes_its_state_fails(name: str) -> None:
    """The state may differ from the log then. process/cluster/test_background_tasks.py has the tasks that restart."""

    async def scenario(lab: Lab) -> None:
        await lab.serve_cluster()
        unguarded = {task.get_name(): task for task in lab.coordinator._tasks if "keep_running" not in repr(task)}
        assert unguarded.keys() == {"writer", "terms", "secret", "shipping"}
        await asyncio.sleep(0.01)
        unguarded[name]._fut_waiter.set_exception(AttributeError("injected"))
        with pytest.raises(AttributeError, match="injected"):
            await lab.coordinator.failed()

    live(scenario, is_shared=True)


@pytest.mark.parametrize("client", ["layer", "coordinator"])
async def test_error_from_below_httpx_is_a_failed_request(client: str) -> None:
    def reset(_: httpx.Request) -> httpx.Response:
        raise AttributeError("'NoneType' object has no attribute 'getpeername'")

    transport, url = httpx.MockTransport(reset), "http://127.0.0.1:1"
    if client == "layer":
        sent = HttpxHttp(transport=transport).send(
            "GET", url, headers={}, body=b"", timeout_ms=30_000, answer_bytes_max=1
        )
    else:
        sent = AsyncHttpxHttp(url, transport=transport).send(PROBE, 30)
    with pytest.raises(Disconnected):
        await sent


def test_server_that_resets_new_connections_causes_only_failed_requests() -> None:
    """Under uvloop, anyio raises AttributeError for some of these connections."""

    def reset_all(server: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                with server.accept()[0] as link:
                    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def ask(url: str) -> None:
        client = HttpxHttp()
        for _ in range(200):
            with pytest.raises(WeftError):
                await client.send("POST", url, headers={}, body=b"x", timeout_ms=30_000, answer_bytes_max=1)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=reset_all, args=(server,), daemon=True).start()
        uvloop.run(ask(f"http://127.0.0.1:{server.getsockname()[1]}/"))
        server.shutdown(socket.SHUT_RDWR)
