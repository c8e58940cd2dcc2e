"""The reservation worker refuses extents that it cannot reserve."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.agent.local_cluster import MIB, FakeMemory, until
from weft.agent.extent_plan import Holdings, WantedExtent
from weft.agent.extent_worker import ReservationWorker
from weft.agent.status_log import StatusLog
from weft.api.client.system_clock import AsyncSystemClock
from weft.model.ids import Generation, RegionId


@pytest.mark.parametrize(
    ("lend_mib", "error"),
    [(4, "32.0 MiB exceeds the 4.0 MiB that is free of the 4.0 MiB this node lends"), (64, "KeyError('a defect')")],
)
async def test_extent_that_cannot_be_reserved_is_refused(lend_mib: int, error: str) -> None:
    remarks: list[str] = []
    holdings, memory = Holdings(), FakeMemory(50051)
    memory.reserve_extent = AsyncMock(side_effect=KeyError("a defect"))
    status_log = StatusLog(announce=remarks.append, remark=remarks.append, failure=lambda *_: None)
    reservation_worker = ReservationWorker(
        holdings, memory, lend_bytes=lend_mib * MIB, clock=AsyncSystemClock(), status_log=status_log
    )
    lane = asyncio.ensure_future(reservation_worker.run_reservations())
    wanted = WantedExtent(
        region_id=RegionId("r0000000000000001"),
        region="scratch",
        index=0,
        size_bytes=32 * MIB,
        generation=Generation(1),
    )
    holdings.aim(Generation(1), [wanted])
    reservation_worker.wake()

    await until(lambda: bool(holdings.states()))
    lane.cancel()

    [(_, held)] = holdings.states()
    assert held.error == error
    assert remarks == [f"cannot hold extent 0 of scratch: {held.error}"]
    assert memory.held == {}
