"""Restarts a background task after an unexpected exception, which would otherwise stop it or its whole process."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

RESTART_S: Final = 5.0
"""The longest pause before a restart, so that a lasting failure neither uses a CPU nor fills the log."""
_RESTART_FIRST_S: Final = 0.1
"""The first pause, which doubles. It is short because writes and heartbeats wait for some of these tasks."""

type Work = Callable[[], Awaitable[None]]
type Report = Callable[[str, Exception], None]

_log = logging.getLogger(__name__)


def _report_by_logging(what: str, error: Exception) -> None:
    _log.error("%s", what, exc_info=error)


def start_background(
    name: str, work: Work, report: Report = _report_by_logging, *, fatal: tuple[type[Exception], ...] = ()
) -> "asyncio.Task[None]":
    """Start `keep_running` as a task of the same name."""
    return asyncio.create_task(keep_running(name, work, report, fatal=fatal), name=name)


async def keep_running(
    name: str, work: Work, report: Report = _report_by_logging, *, fatal: tuple[type[Exception], ...] = ()
) -> None:
    """Run `work` until it returns or is cancelled. Report each exception and restart it, unless that is `fatal`."""
    now_s = asyncio.get_running_loop().time
    pause_s = 0.0
    while True:
        began_s = now_s()
        try:
            return await work()
        except fatal:
            raise
        except Exception as error:
            is_repeated = pause_s > 0 and now_s() - began_s < 2 * RESTART_S
            pause_s = min(2 * pause_s if is_repeated else _RESTART_FIRST_S, RESTART_S)
            report(f"{name} failed, and restarts in {pause_s:g} s", error)
        await asyncio.sleep(pause_s)
