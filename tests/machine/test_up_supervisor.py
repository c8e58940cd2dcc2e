"""A restart whose new process fails leaves the previous version running."""

import asyncio
import sys

import pytest

from weft.machine.supervisor import Part, Supervisor
from weft.runtime.command_failed import CommandFailed


async def test_previous_coordinator_returns_when_its_successor_exits(tmp_path, monkeypatch):
    (tmp_path / "stays.py").write_text("import signal; print('listening'); signal.pause()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    old = Part("coordinator", ("stays",), "listening", python=sys.executable)
    supervisor, stop, ready = Supervisor([old], lambda _: None), asyncio.Event(), asyncio.Event()
    running, stopped = asyncio.create_task(supervisor.run(stop, ready.set)), asyncio.create_task(stop.wait())
    try:
        await asyncio.wait_for(ready.wait(), 30)
        with pytest.raises(CommandFailed, match=r"failed to start.*previous coordinator was started again"):
            await supervisor.restart(old._replace(python="false"), stopped)
        assert supervisor.is_running("coordinator")
    finally:
        stop.set()
        await running
