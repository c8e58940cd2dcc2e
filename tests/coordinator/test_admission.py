"""The queue of jobs that wait for a free slot."""

import asyncio
from typing import Any

import pytest

from tests.api_client import ApiClient, running_coordinator
from tests.coordinator.pools import heartbeat, join, place, register
from weft.coordinator.scheduling.waiting_jobs import Admission, Policy

pytestmark = pytest.mark.coordinator(home=False)

LONG_WAIT_MS = 20_000


def request_placement(client: ApiClient, request_id: str | None = None, **needs: Any) -> asyncio.Task[Any]:
    named = {} if request_id is None else {"weft_request_id": request_id}
    return asyncio.create_task(client("POST", "/v2/placements", {"wait_ms": LONG_WAIT_MS, **needs}, **named))


def outcome(answer: Any) -> tuple[int, str]:
    return answer.status_code, answer.json().get("code", "placed")


async def queued(client: ApiClient, *tasks: asyncio.Task[Any]) -> None:
    """Wait until each request is queued or answered."""
    await client.settle()
    assert len(client.coordinator._admission) == sum(not task.done() for task in tasks)


async def test_interactive_jobs_precede_batch_jobs_in_fifo_order(client: ApiClient) -> None:
    await join(client, "a", slots_free=0)
    kinds = ("batch", "batch", "interactive", "interactive")
    waiting = [request_placement(client, priority=kind) for kind in kinds]
    await queued(client, *waiting)
    order = []
    for _ in kinds:
        await heartbeat(client, "a", slots_free=1)
        await client.settle()
        order += [number for number, task in enumerate(waiting) if task.done() and number not in order]
    assert order == [2, 3, 0, 1]
    assert [outcome(task.result()) for task in waiting] == [(200, "placed")] * 4


async def test_ended_job_frees_its_slot_for_waiting_job(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    job = await place(client)
    waiting = request_placement(client)
    await queued(client, waiting)
    await client("DELETE", f"/v2/placements/{job['placement_id']}")
    assert outcome(await waiting) == (200, "placed")


async def test_job_waits_for_suitable_node(client: ApiClient) -> None:
    await join(client, "a", slots_free=0)
    await join(client, "b", slots_free=0, models_available=["other"])
    waiting = request_placement(client, model="m")
    await queued(client, waiting)
    await heartbeat(client, "b", slots_free=1, models_available=["other"])
    await queued(client, waiting)
    await heartbeat(client, "a", slots_free=1)
    assert (await waiting).json()["node_id"] == "a"


async def test_waiting_job_is_refused_after_timeout(client: ApiClient) -> None:
    await join(client, "a", slots_free=0)
    assert outcome(await request_placement(client, wait_ms=1)) == (503, "POOL_UNAVAILABLE")
    assert len(client.coordinator._admission) == 0


@pytest.mark.parametrize(
    ("policy", "before", "new", "refused"),
    [
        (Policy.REJECT, ("batch", "interactive"), "interactive", (2, "ADMISSION_REJECT")),
        (Policy.DROP_LRU, ("interactive", "batch"), "interactive", (1, "QUEUE_FULL_DROP_LRU")),
        (Policy.DROP_LRU, ("interactive", "interactive"), "interactive", (0, "QUEUE_FULL_DROP_LRU")),
        (Policy.DROP_LRU, ("interactive", "interactive"), "batch", (2, "ADMISSION_REJECT")),
    ],
)
async def test_full_queue_applies_its_policy(
    policy: Policy, before: tuple[str, str], new: str, refused: tuple[int, str]
) -> None:
    async with running_coordinator(home=False, admission=Admission(2, policy)) as client:
        await join(client, "a", slots_free=0)
        waiting = [request_placement(client, priority=kind) for kind in before]
        await queued(client, *waiting)
        waiting.append(request_placement(client, priority=new))
        await queued(client, *waiting)
        (number,) = [number for number, task in enumerate(waiting) if task.done()]
        answer = waiting[number].result()
        assert (number, answer.json()["code"]) == refused
        assert (answer.status_code, answer.headers["retry-after"], answer.headers["x-backoff-ms"]) == (429, "1", "1000")
        await heartbeat(client, "a", slots_free=2)
        assert [outcome(await task)[0] for task in waiting if task is not waiting[number]] == [200, 200]


async def test_repeated_request_gets_one_slot(client: ApiClient) -> None:
    await join(client, "a", slots_free=0)
    first = request_placement(client, "one")
    await queued(client, first)
    again = request_placement(client, "one", wait_ms=LONG_WAIT_MS // 2)
    await queued(client, first, again)
    assert outcome(await first) == (503, "POOL_UNAVAILABLE"), "the retry replaces the first request"
    await heartbeat(client, "a", slots_free=2)
    placed = (await again).json()
    assert (await request_placement(client, "one")).json() == placed
    await place(client)
    assert outcome(await request_placement(client, wait_ms=1))[0] == 503, "two slots, two jobs"


async def test_shutdown_refuses_waiting_jobs(client: ApiClient) -> None:
    await register(client, "a")
    waiting = request_placement(client)
    await queued(client, waiting)
    client.coordinator.drain()
    assert outcome(await waiting) == (503, "POOL_UNAVAILABLE")
