"""Ends the attachments of programs that were killed on this machine, and with them their temporary regions.

The coordinator learns of a killed program only when its lease ends. But the kernel shows at once that its locks are
free (`client/regions/holder_lock.py`). Programs of other clusters leave the same files, so a file may stay without a
region of this cluster; those are looked up less and less often.
"""

import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from weft.agent.heartbeats import FlowRunner
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.interfaces import AsyncClock
from weft.client.regions.temporary_regions import end_abandoned
from weft.model.errors import WeftError

_LOOK_S: Final = 2.0
_PAUSE_S_FIRST: Final = 2.0
_PAUSE_S_MAX: Final = 30.0


async def watch_abandoned(
    find: Callable[[], Sequence[str]], coordinator: CoordinatorApi, runner: FlowRunner, clock: AsyncClock
) -> None:
    """End abandoned attachments until cancelled. `find` lists them, as `holder_lock.all_abandoned` does."""
    known, pause_s, due_at_s = frozenset[str](), _PAUSE_S_FIRST, 0.0
    while True:
        await clock.sleep(_LOOK_S)
        found = frozenset(find())
        if found - known:
            pause_s, due_at_s = _PAUSE_S_FIRST, 0.0
        known = found
        if not found or clock.now_s() < due_at_s:
            continue
        with contextlib.suppress(WeftError):  # The files stay, so this is tried again.
            await runner.ask(end_abandoned(coordinator, found))
        pause_s = min(2 * pause_s, _PAUSE_S_MAX)
        due_at_s = clock.now_s() + pause_s
