"""Ends the attachments of programs that were killed on this machine, and with them their temporary regions.

The coordinator learns of a killed program only when its lease ends. But the kernel shows at once that its locks are
free (`client/regions/holder_lock.py`). Programs of other clusters leave the same files, so a file may stay without a
region of this cluster; those are looked up less and less often.
"""

import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from weft.agent.heartbeats import FlowRunner
from weft.client.regions.temporary_regions import end_abandoned
from weft.coordinator_client.coordinator_api import CoordinatorApi
from weft.coordinator_client.interfaces import AsyncClock
from weft.model.errors import WeftError

_LOOK_S: Final = 2.0
_PAUSE_S_FIRST: Final = 2.0
_PAUSE_S_MAX: Final = 30.0


class AbandonedRegions:
    """Looks for abandoned attachments and ends them. `find` lists them, as `holder_lock.all_abandoned` does."""

    def __init__(
        self, find: Callable[[], Sequence[str]], coordinator: CoordinatorApi, runner: FlowRunner, clock: AsyncClock
    ) -> None:
        self._find = find
        self._coordinator = coordinator
        self._runner = runner
        self._clock = clock

    async def run(self) -> None:
        """Look until cancelled."""
        known, pause_s, due_at_s = frozenset[str](), _PAUSE_S_FIRST, 0.0
        while True:
            await self._clock.sleep(_LOOK_S)
            found = frozenset(self._find())
            if found - known:
                pause_s, due_at_s = _PAUSE_S_FIRST, 0.0
            known = found
            if not found or self._clock.now_s() < due_at_s:
                continue
            with contextlib.suppress(WeftError):  # The files stay, so this is tried again.
                await self._runner.ask(end_abandoned(self._coordinator, found))
            pause_s = min(2 * pause_s, _PAUSE_S_MAX)
            due_at_s = self._clock.now_s() + pause_s
