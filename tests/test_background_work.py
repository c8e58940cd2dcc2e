"""Threads and tasks that run for the life of a process continue after an unexpected exception."""

import asyncio
import queue
import threading
from typing import Any
from unittest.mock import Mock

import pytest

from weft.agent.objects import service
from weft.client import periodic
from weft.dataplane import Message
from weft.runtime import restarting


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
