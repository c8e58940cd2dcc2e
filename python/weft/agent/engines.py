"""Watches the handoff files of this machine's engines, and describes their pools for heartbeats."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from weft.agent.cloud_settings import CloudSettings
from weft.agent.gpu_meter import GpuReading
from weft.agent.pool_report import PoolReport, PoolReporter
from weft.api.client.interfaces import AsyncClock
from weft.api.engine_nodes import pool_to_body
from weft.model.engine_pool import PoolSnapshot
from weft.runtime.engines.handoff_files import EnginePools, HandoffDirectory, HandoffFile, process_is_alive
from weft.runtime.engines.health import EngineHealth

_VRAM_STEP: Final = 64 << 20
"""The precision of reported GPU memory: far less than any model needs."""


def with_free_vram(pool: PoolSnapshot, gpus: Sequence[GpuReading]) -> PoolSnapshot:
    """The pool with its GPUs' free memory, if its engine reported none. An engine that names no devices may use all."""
    if not pool.ready or pool.vram_free_bytes:
        return pool
    own = [gpu for gpu in gpus if pool.devices is None or any(_is_named(gpu, name) for name in pool.devices)]
    # Rounded down, so that a few bytes more or less cause no heartbeat.
    free = sum(gpu.free_bytes for gpu in own) // _VRAM_STEP * _VRAM_STEP
    return msgspec.structs.replace(pool, vram_free_bytes=free)


def _is_named(gpu: GpuReading, name: str) -> bool:
    """Whether an engine means this GPU: by its number, or by its UUID or a beginning of it, as CUDA allows."""
    return name in (str(gpu.device), f"GPU{gpu.device}") or (name.startswith("GPU-") and gpu.uuid.startswith(name))


class Engines:
    """Watches the handoff files of one node. `changed` is called when there is something new to report.

    `remark` gets a line for each file that cannot be read. `read` returns the current files, by default those in the
    configured directory.
    """

    def __init__(
        self,
        settings: CloudSettings,
        *,
        changed: Callable[[], None],
        clock: AsyncClock,
        remark: Callable[[str], None],
        is_alive: Callable[[int], bool] = process_is_alive,
        read: Callable[[], list[HandoffFile]] | None = None,
        read_gpus: Callable[[], tuple[GpuReading, ...]] = tuple,
    ) -> None:
        def refuse(path: Path, why: str) -> None:
            remark(f"cannot read handoff file {path}, so its engine gets no work: {why}")

        self._read = read or HandoffDirectory(settings.runtime_dir, refuse).read
        self._reporter = PoolReporter(remark)
        self._pools = EnginePools(settings.pool_ids, remark)
        self._health = EngineHealth(changed, remark)
        self._interval_s = settings.watch_interval_ms / 1_000
        self._changed = changed
        self._clock = clock
        self._is_alive = is_alive
        self._read_gpus = read_gpus

    def check(self) -> None:
        """Read the files once."""
        files = self._read()
        if self._pools.see(files, self._is_alive):
            self._changed()
        self._health.follow(files, self._pools.snapshots())

    async def watch(self) -> None:
        """Read the files periodically until cancelled."""
        try:
            while True:
                self.check()
                await self._clock.sleep(self._interval_s)
        finally:
            await self._health.stop()

    async def until_idle(self) -> None:
        """Return when no slot is busy according to the files."""
        while True:
            self.check()
            if self._pools.busy_slots == 0:
                return
            await self._clock.sleep(self._interval_s)

    def report(self, *, draining: bool) -> PoolReport:
        """The pools to describe in the next heartbeat: all, or as many as fit."""
        gpus = self._read_gpus()
        pools = (with_free_vram(self._health.apply(pool), gpus) for pool in self._pools.snapshots(draining=draining))
        return self._reporter.choose([pool_to_body(pool) for pool in pools])

    @property
    def is_behind(self) -> bool:
        """Whether the next heartbeat could not describe all pools that have changed."""
        return self._reporter.is_behind

    def apply_reply(self, pool_report: PoolReport, *, lacks_pools: bool) -> None:
        """Note that a heartbeat with this report was answered."""
        self._reporter.heard(pool_report, lacks_pools=lacks_pools)
