"""A process that fails at a restart, or is slow to start, stops no other."""

import asyncio
import sys

import pytest

from weft.machine import supervisor as supervising
from weft.machine.supervisor import Part, Supervisor
from weft.runtime.command_failed import CommandFailed


async def test_previous_coordinator_returns_when_its_successor_exits(tmp_path, monkeypatch):
    (tmp_path / "stays.py").write_text("import signal; print('listening'); signal.pause()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    old = Part("coordinator", ("stays",), "listening", python=sys.executable)
    supervisor, stop, ready = Supervisor([old], lambda _: None), asyncio.Event(), asyncio.Event()
    running, stopped = (
        asyncio.create_task(supervisor.run(stop, ready.set, pytest.fail)),
        asyncio.create_task(stop.wait()),
    )
    try:
        await asyncio.wait_for(ready.wait(), 30)
        with pytest.raises(CommandFailed, match=r"failed to start.*previous coordinator was started again"):
            await supervisor.restart(old._replace(python="false"), stopped)
        assert supervisor.is_running("coordinator")
    finally:
        stop.set()
        await running


async def test_slow_node_does_not_stop_the_coordinator(tmp_path, monkeypatch):
    (tmp_path / "stays.py").write_text("import signal; print('listening'); signal.pause()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(supervising, "READY_S", 0.2)
    parts = [Part("coordinator", ("stays",), "listening"), Part("node", ("stays",), "lending")]
    supervisor, stop, ready, notices = Supervisor(parts, lambda _: None), asyncio.Event(), asyncio.Event(), []
    running = asyncio.create_task(supervisor.run(stop, ready.set, notices.append))
    try:
        async with asyncio.timeout(30):
            await ready.wait()
            while not supervisor.is_running("coordinator"):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert notices[-1].startswith("the node is not ready after")
        assert not running.done()
    finally:
        stop.set()
        await running


async def test_slow_coordinator_that_fails_before_the_node_is_ready_gives_its_error(tmp_path, monkeypatch):
    (tmp_path / "stays.py").write_text("import signal; signal.pause()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(supervising, "READY_S", 1)
    parts = [Part("coordinator", ("stays",), "listening"), Part("node", ("stays",), "lending")]
    supervisor, stop = Supervisor(parts, lambda _: None), asyncio.Event()
    with pytest.raises(CommandFailed, match="the coordinator failed to start"):
        await supervisor.run(stop, stop.set, lambda _: supervisor._children[0].terminate())
