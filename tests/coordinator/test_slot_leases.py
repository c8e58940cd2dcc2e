"""Jobs that hold a slot with a lease, and jobs on the engines of the coordinator's own machine."""

import asyncio
from typing import Any

import pytest

from harness.fakes import FakeClock
from tests.api_client import ApiClient, running_coordinator
from tests.coordinator.pools import heartbeat, join, place, refusal
from tests.coordinator.test_admission import outcome, queued, request_placement
from weft.coordinator.scheduling.session_slots import Jobs
from weft.ledger.core.engine_choice import Candidate, JobNeeds
from weft.model.engine_pool import PoolSnapshot
from weft.model.errors import PoolUnavailable
from weft.model.ids import NodeId, PlacementId

pytestmark = pytest.mark.coordinator(home=False)

FULL = (503, "POOL_UNAVAILABLE")
URL = "http://engine.invalid:8081"


def path(job: dict[str, Any]) -> str:
    return f"/v2/placements/{job['placement_id']}"


async def fill(client: ApiClient, **needs: Any) -> int:
    """Send ten jobs at once, and return how many were placed."""
    answers = await asyncio.gather(*(client("POST", "/v2/placements", needs) for _ in range(10)))
    return sum(answer.status_code == 200 for answer in answers)


async def test_slot_is_held_across_reports_until_released(client: ApiClient) -> None:
    await join(client, "a", url=URL)
    job = await place(client, lease_ms=5_000)
    assert (job["url"], job["lease_ms"]) == (URL, 5_000)
    assert await refusal(client, model="other", lease_ms=5_000) == (404, "MODEL_NOT_AVAILABLE")
    assert await fill(client, lease_ms=5_000) == 3
    await heartbeat(client, "a")
    assert await refusal(client) == FULL
    for _ in range(2):
        await client("DELETE", path(job))
    assert await fill(client, lease_ms=5_000) == 1


@pytest.mark.parametrize(("reported_free", "free"), [(4, 2), (3, 2), (2, 2), (1, 1)])
async def test_reported_job_is_not_counted_twice(client: ApiClient, reported_free: int, free: int) -> None:
    await join(client, "a")
    for _ in range(2):
        await place(client, lease_ms=5_000)
    # Jobs without a lease are never released here, and lose their slots at each report.
    for _ in range(2):
        await heartbeat(client, "a", slots_free=reported_free)
        assert await fill(client) == free


async def test_lease_expires_unless_renewed(client: ApiClient) -> None:
    await join(client, "a")
    kept, dropped = [await place(client, lease_ms=5_000) for _ in range(2)]
    client.clock.advance(4_999)
    assert await client.ok("POST", f"{path(kept)}/renew") == kept
    client.clock.advance(1)
    assert outcome(await client("POST", f"{path(dropped)}/renew")) == (404, "PLACEMENT_NOT_FOUND")
    assert await fill(client) == 3
    client.clock.advance(4_999)
    assert await fill(client) == 1


async def test_expiry_wakes_waiting_job(client: ApiClient) -> None:
    await join(client, "a", slots_total=1)
    await place(client, lease_ms=10)
    waiting = request_placement(client, lease_ms=10)
    await queued(client, waiting)
    assert not waiting.done()
    client.clock.advance(10)
    assert outcome(await waiting) == (200, "placed")


async def test_leases_end_with_their_node(client: ApiClient) -> None:
    await join(client, "a")
    job = await place(client, lease_ms=5_000)
    await client("DELETE", "/v2/nodes/a")
    await join(client, "a")
    assert outcome(await client("POST", f"{path(job)}/renew")) == (410, "WORKER_RESET")
    assert await fill(client) == 4


async def test_invalid_leases_are_rejected(client: ApiClient) -> None:
    await join(client, "a")
    for lease_ms in (0, 3_600_001):
        assert await refusal(client, lease_ms=lease_ms) == (400, "INVALID_PARAMS")
    assert "place it with lease_ms" in (await client("POST", f"{path(await place(client))}/renew")).text


def test_leases_are_bounded_and_never_evicted() -> None:
    jobs = Jobs(FakeClock(), jobs_max=2)
    candidate = Candidate(NodeId("a"), PoolSnapshot(pool_id="p", ready=True, slots_free=9, slots_total=9), 0, 0)
    held = jobs.promise(PlacementId("held"), candidate, JobNeeds(lease_ms=1), None)
    for name in "xyz":
        jobs.promise(PlacementId(name), candidate, JobNeeds(), None)
    assert (len(jobs), jobs.find(held.placement_id, {})) == (2, held)
    with pytest.raises(PoolUnavailable, match="the limit"):
        jobs.promise(PlacementId("more"), candidate, JobNeeds(lease_ms=1), None)


async def test_home_profile_limits_only_jobs_with_leases() -> None:
    async with running_coordinator() as client:
        assert await refusal(client, lease_ms=5_000) == FULL
        pool = PoolSnapshot(pool_id="p", ready=True, slots_free=2, slots_total=2, url=URL)
        client.coordinator.take_local_pools([pool])
        assert await fill(client) == 10
        assert (await place(client, model="other"))["url"] is None
        for job in (await place(client), await place(client, lease_ms=5_000)):
            assert (job["node_id"], job["node_address"], job["pool_id"], job["url"]) == (None, None, "p", URL)
        client.coordinator.take_local_pools([pool])
        assert await fill(client, lease_ms=5_000) == 1


async def test_unresponsive_engine_of_home_profile_refuses_only_its_own_models() -> None:
    async with running_coordinator() as client:
        pool = PoolSnapshot(pool_id="p", ready=False, slots_free=0, slots_total=2, url=URL, models_available=("m",))
        client.coordinator.take_local_pools([pool])
        assert await refusal(client, model="m") == FULL
        assert (await place(client, model="other"))["pool_id"] == "default"
