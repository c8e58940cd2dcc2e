"""Restarts a background task after an unexpected exception, which would otherwise stop it unnoticed."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

RESTART_S: Final = 5.0
"""The pause before a restart, so that a lasting failure neither uses a CPU nor fills the log."""

_log = logging.getLogger(__name__)


async def keep_running(name: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` until it returns or is cancelled. Log each exception, and start it again."""
    while True:
        try:
            return await work()
        except Exception:
            _log.exception("%s failed, and restarts in %g s", name, RESTART_S)
        await asyncio.sleep(RESTART_S)
