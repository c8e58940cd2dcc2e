"""Runs a server's module. On SIGUSR1, it raises an exception in each of its asyncio tasks, and prints their names.

The tasks are taken from the event loop, so a new one is included without a change here.
"""

import asyncio
import json
import runpy
import signal
import sys

NOT_BACKGROUND = {
    # The main task, the HTTP server, and requests that others wait for
    *("_serve", "_run", "Server.serve", "RequestResponseCycle.run_asgi", "FlowRunner.ask", "Call.caller_left"),
    # These only wait for other tasks, or for a time
    *("Coordinator.failed", "_finish_shipping", "LogAvailability._run", "Agent._drained"),
    *("Event.wait", "AsyncSystemClock.sleep"),
    # A failure of the writer stops the coordinator on purpose
    "JournalBackend.run",
}
running = set()


class InjectedError(Exception):
    """No handler expects this class. The HTTP client treats some built-in ones as a broken connection, and retries."""


async def fail_all() -> None:
    tasks = [task for task in asyncio.all_tasks() - running if task.get_coro().__qualname__ not in NOT_BACKGROUND]
    # The steps of a request or a ping end by themselves.
    if steps := [task for task in tasks if task.get_coro().__qualname__ != "keep_running"]:
        await asyncio.wait(steps, timeout=20)
    failed = []
    for task in tasks:
        # Only a plain future can be given an exception; the task is between two waits otherwise.
        while not task.done() and (task._fut_waiter is None or not is_plain(task._fut_waiter)):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        if not task.done():
            task._fut_waiter.set_exception(InjectedError())
            failed.append([task.get_name(), task.get_coro().__qualname__])
    print("injected into", json.dumps(failed), flush=True)


def is_plain(awaited: asyncio.Future) -> bool:
    return type(awaited) is asyncio.Future and not awaited.done()


def on_signal(*_: object) -> None:
    loop = asyncio.get_running_loop()
    loop.call_soon_threadsafe(lambda: running.add(loop.create_task(fail_all())))


signal.signal(signal.SIGUSR1, on_signal)
sys.argv = sys.argv[1:]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
