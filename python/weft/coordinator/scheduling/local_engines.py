"""Reports the engines on the coordinator's own machine, from their handoff files. Home profile only.

In the cloud profile each node reads the handoff files on its own machine, and the coordinator reads none.
"""

import asyncio
from collections.abc import Callable

from weft.model.engine_pool import PoolSnapshot
from weft.runtime.engines.handoff_files import EnginePools, HandoffDirectory
from weft.runtime.engines.health import EngineHealth


class HandoffWatch:
    """Reads a directory of handoff files periodically, and passes their engines to `report`."""

    def __init__(
        self,
        directory: HandoffDirectory,
        report: Callable[[list[PoolSnapshot]], None],
        is_alive: Callable[[int], bool],
        interval_ms: int,
        remark: Callable[[str], None],
    ) -> None:
        self._directory = directory
        self._report = report
        self._is_alive = is_alive
        self._interval_s = interval_ms / 1_000
        self._pools = EnginePools(remark=remark)
        self._health = EngineHealth(self.check, remark)

    def check(self) -> None:
        """Read the directory once, and report its engines if it ever had any."""
        files = self._directory.read()
        self._pools.see(files, self._is_alive)
        pools = self._pools.snapshots()
        self._health.follow(files, pools)
        if pools:
            self._report([self._health.apply(pool) for pool in pools])

    async def watch(self) -> None:
        """Read the directory periodically until cancelled."""
        try:
            while True:
                self.check()
                await asyncio.sleep(self._interval_s)
        finally:
            await self._health.stop()
