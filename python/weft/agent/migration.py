"""Waits while a node that is about to stop migrates its extents to others."""

from typing import Final

from weft.agent.extent_plan import Holdings
from weft.agent.heartbeats import HeartbeatSender
from weft.agent.memory_server import Memory
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.model.constants import MIGRATION_S_MAX
from weft.model.sizes import format_size
from weft.runtime.waiting import wait_for_first

_LOOK_S: Final = 1.0
_REPORT_S: Final = 10.0
"""`weft up` takes a longer silence for a node that hangs."""


async def migrate(
    holdings: Holdings, heartbeats: HeartbeatSender, memory: Memory, stall_s: float, clock: AsyncClock, log: StatusLog
) -> None:
    """Return when no more extents can move, or none has made progress for `stall_s`."""

    def progress() -> tuple[int, int]:
        # Programs read too, so that only counts while the coordinator says that extents are moving.
        return holdings.reserved_bytes, memory.counters().get("read_bytes", 0)

    if alone_bytes := holdings.alone_bytes:
        log.remark(f"migrating {format_size(alone_bytes)} of regions to other nodes; a second signal discards them")
    heartbeats.lend_nothing()
    began_s = changed_s = reported_s = clock.now_s()
    before = progress()
    while not heartbeats.moved.is_set():
        left_s = min(changed_s + stall_s, began_s + MIGRATION_S_MAX) - clock.now_s()
        if left_s <= 0:
            return
        await wait_for_first(clock.sleep(min(left_s, _LOOK_S)), heartbeats.moved.wait())
        if (now := progress()) != before:
            before, changed_s = now, max(changed_s, heartbeats.moving_at_s)
        if clock.now_s() >= reported_s + _REPORT_S and not heartbeats.moved.is_set():
            reported_s = clock.now_s()
            log.remark(f"still migrating; this node holds {format_size(holdings.reserved_bytes)} of regions")
