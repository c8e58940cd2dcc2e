"""Waits for one of several things."""

import asyncio
from collections.abc import Coroutine
from typing import Any


async def wait_for_first(*awaited: Coroutine[Any, Any, object]) -> None:
    """Return when one of these is done, and cancel the others."""
    tasks = [asyncio.ensure_future(one) for one in awaited]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()


async def shielded[T](future: asyncio.Future[T]) -> T:
    """As `asyncio.shield`, but a failure after the caller was cancelled is not logged as an error."""
    try:
        await asyncio.wait({future})
    except asyncio.CancelledError:
        future.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        raise
    return future.result()
