"""An append or resize happens at most once, however late its attempts arrive."""

import asyncio
import json
import random

import pytest

from tests.api_client import FakeLender, running_coordinator
from tests.availability.lab import KEY
from weft.api.array_rows import ResizeBody
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import run_async
from weft.api.client.interfaces import Response
from weft.api.client.retry import Attempts
from weft.coordinator.writer import writer
from weft.coordinator.writer.deciding import Pending
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.core.region import existing_region
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model import commands
from weft.model.array import ArrayDescription
from weft.model.errors import Disconnected, OutcomeUnknown, RegionSealed

WINDOW = 4
ARRAY = ArrayDescription(label="uint8", shape=(0, 0), descr="'|u1'")
"""Its rows need no memory."""


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(writer, "REPEAT_WINDOW_COUNT", WINDOW)


class Caller:
    """Resizes `x` as a program does. Each of `faults` takes the place of one delivery."""

    def __init__(self, client):
        self.client, self.api, self.faults, self.requests = client, CoordinatorApi(), [], []

    @property
    def region(self):
        return existing_region(self.client.coordinator.writer.state, "x")

    async def resize(self, rows, *, appends, attempts=None):
        body = ResizeBody(region_id=self.region.region_id, row_bytes=0, rows=rows, appends=appends)
        return await run_async(self.api.resize_array("x", body, attempts or Attempts()), self, self, random.Random())

    async def send(self, request, timeout_s):
        self.requests.append(request)
        if self.faults:
            await self.faults.pop(0)(request)
            raise Disconnected("the connection has ended")
        return await self.deliver(request)

    async def deliver(self, request):
        answer = await self.client(request.method, request.target, request.body, **request.headers)
        return Response(status=answer.status_code, headers=dict(answer.headers), body=answer.content)

    async def hold_back(self, request):
        """A fault: the test delivers the request later."""

    def now_s(self):
        return 0.0

    async def sleep(self, duration_s):
        pass


async def create_array(client):
    await client.create_cluster(lender := FakeLender(client, "a"))
    plan = commands.PlanRegion(name="x", size_bytes=len(ARRAY.header()), array=ARRAY)
    await client.coordinator.writer.submit(plan, internal_cause("test"))
    await lender.report_extents()
    return Caller(client)


@pytest.fixture
async def caller():
    async with running_coordinator() as client:
        yield await create_array(client)


async def others_append(client, count, rows=1):
    for _ in range(count):
        await Caller(client).resize(rows, appends=True)


def losing_answer(caller, later_count):
    async def fault(request):
        assert (await caller.deliver(request)).status == 200
        await others_append(caller.client, later_count)

    return fault


async def test_remembered_append_gets_its_first_answer(caller):
    caller.faults = [losing_answer(caller, WINDOW - 1)]
    assert (await caller.resize(100, appends=True)).first_row == 0
    assert caller.region.array.rows == 100 + WINDOW - 1


@pytest.mark.parametrize(("appends", "remedy"), [(True, "append again"), (False, "check its length")])
async def test_forgotten_change_is_not_repeated(caller, appends, remedy):
    caller.faults = [losing_answer(caller, WINDOW)]
    with pytest.raises(OutcomeUnknown, match=remedy):
        await caller.resize(100, appends=appends)
    assert caller.region.array.rows == 100 + WINDOW


async def test_only_an_idle_caller_needs_a_second_request(caller):
    await others_append(caller.client, WINDOW + 1)
    assert (await caller.resize(1, appends=True)).first_row == WINDOW + 1
    assert len(caller.requests) == 2
    for _ in range(2 * WINDOW):
        await others_append(caller.client, WINDOW - 1)
        await caller.resize(1, appends=True)
    assert len(caller.requests) == 2 + 2 * WINDOW


async def test_position_of_another_log_is_replaced(caller):
    caller.api.seen_position = 1_000_000
    await caller.resize(1, appends=True)
    assert json.loads(caller.requests[-1].body)["seen_position"] < caller.client.coordinator.writer.state.marks.position
    assert caller.region.array.rows == 1


@pytest.mark.parametrize(("later_count", "status"), [(1, 200), (WINDOW, 409)])
@pytest.mark.parametrize("appends", [True, False])
async def test_attempt_that_arrives_after_its_retry_changes_nothing(caller, appends, later_count, status):
    caller.faults = [caller.hold_back]
    await caller.resize(100, appends=appends)
    await others_append(caller.client, later_count)
    assert (await caller.deliver(caller.requests[0])).status == status
    assert caller.region.array.rows == 100 + later_count


async def test_delayed_attempt_is_recognized_after_a_refusal_in_between(caller):
    submit, attempts = caller.client.coordinator.writer.submit, Attempts()
    await submit(commands.SealRegion(name="x"), internal_cause("test"))
    caller.faults = [caller.hold_back]
    with pytest.raises(RegionSealed):
        await caller.resize(100, appends=True, attempts=attempts)
    await submit(commands.UnsealRegion(name="x"), internal_cause("test"))
    await caller.resize(100, appends=True, attempts=attempts)
    assert (await caller.deliver(caller.requests[0])).status == 200
    assert caller.region.array.rows == 100


@pytest.mark.parametrize("takes_snapshot", [False, True])
@pytest.mark.parametrize(("later_count", "status"), [(WINDOW - 1, 200), (WINDOW, 409)])
@pytest.mark.parametrize(("rows", "appends"), [(100, True), (0, False)], ids=["append", "same length"])
async def test_restart_lets_no_repeat_through(tmp_path, rows, appends, later_count, status, takes_snapshot):
    def running():
        snapshots = SnapshotFolder(tmp_path / "snapshots", KEY)
        return running_coordinator(SqliteJournal(tmp_path), snapshots=snapshots)

    async with running() as client:
        caller = await create_array(client)
        await caller.resize(rows, appends=appends)
        await others_append(client, later_count)
        await others_append(client, WINDOW, rows=0)  # No snapshot has these answers.
        if takes_snapshot:
            await client.ok("POST", "/state/snapshot")
    async with running() as caller.client:
        assert (await caller.deliver(caller.requests[0])).status == status
        assert caller.region.array.rows == rows + later_count


async def test_attempts_in_one_batch_take_rows_once(caller):
    append = commands.ResizeArray(name="x", region_id=caller.region.region_id, row_bytes=0, rows=5, appends=True)
    futures = [asyncio.get_running_loop().create_future() for _ in range(2)]
    for future in futures:
        caller.client.coordinator.writer.queue.put(Pending(append, "id~digest", True, future))
    first, second = await asyncio.gather(*futures)
    assert (first, caller.region.array.rows) == (second, 5)
