"""The object worker copies, verifies and deletes objects as planned, scrubs, and reports its findings."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from tests.agent.local_cluster import until
from weft.agent.objects.plan import ReplicaFinding, WantedCopy
from weft.agent.objects.service import Pace, no_pace
from weft.agent.objects.worker import ObjectWorker
from weft.agent.status_log import StatusLog
from weft.api.client.system_clock import AsyncSystemClock
from weft.api.heartbeat import CopyOrder, StoreTarget
from weft.model.errors import (
    Disconnected,
    ObjectCorrupt,
    ObjectNotFound,
    StoreFailed,
    StoreFull,
    StoreUnreadable,
    WeftError,
)
from weft.model.ids import NodeId
from weft.model.object import ObjectHash

ONE, TWO = ObjectHash("1" * 64), ObjectHash("2" * 64)


class FakeStock:
    """Objects without bytes. `refusals` has the errors of sources; objects in `spoilt` are corrupt."""

    def __init__(self, *held: ObjectHash) -> None:
        self.held = dict.fromkeys(held, 10)
        self.spoilt: set[ObjectHash] = set()
        self.arriving: set[ObjectHash] = set()
        self.unreadable: set[ObjectHash] = set()
        self.undeletable: set[ObjectHash] = set()
        self.drops: list[ObjectHash] = []
        self.refusals: dict[NodeId, WeftError] = {}
        self.asked: list[NodeId] = []
        self.checked: list[ObjectHash] = []
        self.found: Callable[[ReplicaFinding], None] = lambda finding: None

    @property
    def used_bytes(self) -> int:
        return 10 * len(self.held)

    @property
    def free_bytes(self) -> int:
        return 1_000

    def hashes(self) -> list[ObjectHash]:
        return list(self.held)

    def size_of(self, object_hash: ObjectHash) -> int | None:
        return self.held.get(object_hash)

    def is_arriving(self, object_hash: ObjectHash) -> bool:
        return object_hash in self.arriving

    def listen(self, found: Callable[[ReplicaFinding], None]) -> None:
        self.found = found

    async def fetch(self, copy: WantedCopy, source: NodeId, host: str, port: int) -> None:
        self.asked.append(source)
        if source in self.refusals:
            raise self.refusals[source]
        self.held[copy.object_hash] = copy.size_bytes

    async def check(self, object_hash: ObjectHash, pace: Pace = no_pace) -> None:
        self.checked.append(object_hash)
        await pace(10)
        if object_hash not in self.held:
            raise ObjectNotFound("not here", hash=object_hash)
        if object_hash in self.unreadable:
            raise StoreUnreadable("too many open files", path="", reason="EMFILE")
        if object_hash in self.spoilt:
            del self.held[object_hash]
            raise ObjectCorrupt("not what it should be", hash=object_hash)

    async def drop(self, object_hash: ObjectHash) -> None:
        self.drops.append(object_hash)
        if object_hash in self.undeletable:
            raise StoreFailed("the disk is read-only")
        self.held.pop(object_hash, None)

    async def close(self) -> None:
        pass


class RunningWorker:
    """A running `ObjectWorker`, and what it reports."""

    def __init__(self, stock: FakeStock) -> None:
        self.stock = stock
        self.remarks: list[str] = []
        self.changed = asyncio.Event()
        self.generation = 0
        self.object_worker = ObjectWorker(
            stock,
            changed=self.changed.set,
            address_of=lambda node_id: None if node_id == "nowhere" else (str(node_id), 1),
            clock=AsyncSystemClock(),
            status_log=StatusLog(announce=self.remarks.append, remark=self.remarks.append),
            scrub_bytes_per_s=1 << 30,
            scrub_every_ms=1,
        )

    def plan(self, *sources: str, drops: tuple[str, ...] = (), checks: tuple[str, ...] = ()) -> None:
        """Apply a plan with these tasks, and with a copy of object ONE if there are sources for it."""
        self.generation += 1
        copies = [CopyOrder(hash=ONE, size_bytes=10, sources=list(sources))] if sources else []
        target = StoreTarget(plan=self.generation, inventory=0, copies=copies, drops=list(drops), checks=list(checks))
        self.object_worker.apply_reply(self.object_worker.tasks.task_report(), target)

    async def next_findings(self) -> list[ReplicaFinding]:
        """Wait for findings and return them."""
        async with asyncio.timeout(10):
            while not (findings := self.object_worker.tasks.task_report().findings):
                self.changed.clear()
                await self.changed.wait()
        return list(findings)


@asynccontextmanager
async def working(stock: FakeStock, *, scrub: bool = False) -> AsyncIterator[RunningWorker]:
    """A worker that carries out tasks, or scrubs, and must not end by itself."""
    worker = RunningWorker(stock)
    work = asyncio.ensure_future(worker.object_worker.scrub() if scrub else worker.object_worker.run_tasks())
    try:
        yield worker
        assert not work.done()
    finally:
        work.cancel()
        await asyncio.wait({work})


async def test_copy_tries_sources_in_order() -> None:
    stock = FakeStock()
    stock.refusals = {NodeId("a"): Disconnected("gone")}
    async with working(stock) as worker:
        worker.plan("nowhere", "a", "b", "c")
        assert await worker.next_findings() == [ReplicaFinding(object_hash=ONE, state="held")]
        assert stock.asked == ["a", "b"]


async def test_arriving_object_is_not_fetched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.agent.objects.worker.COPY_AGAIN_MS", 5)
    stock = FakeStock()
    stock.arriving.add(ONE)
    async with working(stock) as worker:
        worker.plan("a")
        await until(lambda: worker.object_worker.tasks.next_again_s(0.0) is not None)
        assert (stock.asked, worker.object_worker.tasks.is_eager) == ([], False)
        stock.arriving.clear()
        assert await worker.next_findings() == [ReplicaFinding(object_hash=ONE, state="held")]


async def test_corrupt_sources_are_reported() -> None:
    stock = FakeStock()
    stock.refusals = {NodeId("a"): ObjectCorrupt("a sent other bytes"), NodeId("b"): ObjectNotFound("b has none")}
    async with working(stock) as worker:
        worker.plan("a", "b", "c")
        assert await worker.next_findings() == [
            ReplicaFinding(object_hash=ONE, state="held", doubted=(NodeId("a"), NodeId("b"))),
        ]


async def test_failed_copy_reports_every_error() -> None:
    stock = FakeStock()
    stock.refusals = {NodeId("a"): Disconnected("a is gone"), NodeId("b"): ObjectCorrupt("b lies")}
    async with working(stock) as worker:
        worker.plan("a", "b")
        (finding,) = await worker.next_findings()
        assert (finding.state, finding.doubted) == ("failed", ("b",))
        assert finding.error == "a: a is gone; b: b lies"
        assert worker.object_worker.tasks.next_again_s(0.0) is not None


async def test_full_disk_does_not_blame_source() -> None:
    stock = FakeStock()
    stock.refusals = {NodeId("a"): StoreFull("the disk is full")}
    async with working(stock) as worker:
        worker.plan("a", "b")
        (finding,) = await worker.next_findings()
        assert (finding.state, finding.error, stock.asked) == ("failed", "the disk is full", ["a"])


async def test_excess_copy_is_deleted_and_reported() -> None:
    async with working(FakeStock(ONE, TWO)) as worker:
        worker.plan(drops=(ONE,))
        assert await worker.next_findings() == [ReplicaFinding(object_hash=ONE, state="dropped")]
        assert worker.stock.hashes() == [TWO]


async def test_failed_deletion_is_retried_and_not_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.agent.objects.worker.COPY_AGAIN_MS", 5)
    stock = FakeStock(ONE, TWO)
    stock.undeletable.update({ONE, TWO})
    async with working(stock) as worker:
        worker.plan(drops=(ONE, TWO))
        await until(lambda: stock.drops.count(ONE) >= 3)
        assert not worker.object_worker.tasks.is_eager
        worker.plan(drops=(ONE,))
        stock.undeletable.clear()
        assert await worker.next_findings() == [ReplicaFinding(object_hash=ONE, state="dropped")]


async def test_requested_checks_are_reported() -> None:
    stock = FakeStock(ONE, TWO)
    stock.spoilt.add(TWO)
    async with working(stock) as worker:
        worker.plan(checks=(ONE, TWO, "3" * 64))
        while len(found := await worker.next_findings()) < 3:
            worker.changed.clear()
            await worker.changed.wait()
        assert [finding.state for finding in found] == ["held", "corrupt", "missing"]


async def test_scrubbing_repeats_and_finds_corruption() -> None:
    stock = FakeStock(ONE, TWO)
    async with working(stock, scrub=True) as worker:
        await until(lambda: stock.checked.count(ONE) >= 3)
        assert not worker.object_worker.tasks.is_eager
        stock.spoilt.add(TWO)
        (finding,) = await worker.next_findings()
        assert (finding.object_hash, finding.state) == (TWO, "corrupt")
        assert any("is corrupt" in line for line in worker.remarks)


async def test_scrubbing_begins_at_another_object_after_each_start() -> None:
    class StartedAt(AsyncSystemClock):
        def __init__(self, started_s: int) -> None:
            self.started_s = started_s

        def now_s(self) -> float:
            return self.started_s

    hashes = [ObjectHash(digit * 64) for digit in "0123456789abcdef"]

    async def first_checked(started_s: int) -> ObjectHash:
        stock = FakeStock(*hashes)
        object_worker = RunningWorker(stock).object_worker
        object_worker._clock = StartedAt(started_s)
        work = asyncio.ensure_future(object_worker.scrub())
        await until(lambda: set(stock.checked) == set(hashes))
        work.cancel()
        await asyncio.wait({work})
        return stock.checked[0]

    assert len({await first_checked(started_s) for started_s in range(8)}) > 3


async def test_scrubbing_respects_rate_and_interval() -> None:
    slept: list[float] = []

    class Recording(AsyncSystemClock):
        async def sleep(self, duration_s: float) -> None:
            slept.append(duration_s)
            await asyncio.sleep(0)

    object_worker = ObjectWorker(
        FakeStock(ONE, TWO),
        changed=lambda: None,
        address_of=lambda node_id: None,
        clock=Recording(),
        status_log=StatusLog(announce=[].append, remark=[].append),
        scrub_bytes_per_s=100,
        scrub_every_ms=7_000,
    )
    work = asyncio.ensure_future(object_worker.scrub())
    await until(lambda: len(slept) >= 6)
    work.cancel()
    await asyncio.wait({work})
    assert slept[:6] == [0.1, 0.1, 7.0] * 2, "not twice ten bytes at a hundred a second, and then the interval"


async def test_temporary_read_error_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("weft.agent.objects.worker.COPY_AGAIN_MS", 5)
    stock = FakeStock(ONE, TWO)
    stock.unreadable.add(ONE)
    async with working(stock) as worker:
        worker.plan(checks=(ONE, TWO))
        await until(lambda: stock.checked.count(ONE) >= 3)
        assert [finding.object_hash for finding in await worker.next_findings()] == [TWO]
        stock.unreadable.clear()
        await until(lambda: len(worker.object_worker.tasks.task_report().findings) == 2)
        assert {finding.state for finding in await worker.next_findings()} == {"held"}
    stock.unreadable.add(ONE)
    stock.checked.clear()
    async with working(stock, scrub=True) as worker:
        await until(lambda: stock.checked.count(ONE) >= 3 and stock.checked.count(TWO) >= 3)
        assert not worker.object_worker.tasks.is_eager
        assert any("too many open files" in line for line in worker.remarks)
    assert stock.hashes() == [ONE, TWO]


async def test_source_that_cannot_read_is_skipped() -> None:
    stock = FakeStock()
    stock.refusals = {NodeId("a"): StoreUnreadable("too many open files", path="", reason="EMFILE")}
    async with working(stock) as worker:
        worker.plan("a", "b")
        (finding,) = await worker.next_findings()
        assert (finding.state, finding.doubted, stock.asked) == ("held", (), ["a", "b"])


async def test_object_received_from_peer_is_reported() -> None:
    async with working(FakeStock()) as worker:
        worker.stock.found(ReplicaFinding(object_hash=ONE, state="held"))
        assert await worker.next_findings() == [ReplicaFinding(object_hash=ONE, state="held")]


async def test_new_inventory_reports_all_objects_once() -> None:
    async with working(FakeStock(ONE, TWO)) as worker:
        task_report = worker.object_worker.tasks.task_report()
        worker.object_worker.apply_reply(task_report, StoreTarget(plan=1, inventory=7))
        report = worker.object_worker.report(worker.object_worker.tasks.task_report())
        assert (report.inventory, report.complete, len(report.findings)) == (7, True, 2)
        worker.object_worker.apply_reply(worker.object_worker.tasks.task_report(), StoreTarget(plan=1, inventory=7))
        assert worker.object_worker.tasks.task_report().findings == ()


async def test_corruption_found_by_transfer_is_logged() -> None:
    stock = FakeStock(ONE)
    async with working(stock) as worker:
        stock.found(ReplicaFinding.of_loss(ONE, ObjectCorrupt("chunk 0 is not what was stored", hash=ONE)))
        assert worker.remarks == [f"the copy of object {ONE} is corrupt: chunk 0 is not what was stored"]
        stock.found(ReplicaFinding(object_hash=ONE, state="held"))
        assert len(worker.remarks) == 1


async def test_copy_is_tried_again_after_an_unexpected_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.agent.objects.worker.COPY_AGAIN_MS", 1)
    stock = FakeStock()
    stock.refusals[NodeId("a")] = KeyError("a defect")
    async with working(stock) as worker:
        worker.plan("a")
        await until(lambda: "a defect" in "".join(worker.remarks))
        stock.refusals.clear()
        assert [finding.state for finding in await worker.next_findings()] == ["held"]
