"""Carries out the coordinator's tasks on this node's objects.

What if an object cannot be copied from a source? The next source is tried. If none is left, the coordinator gets the
reason, and the copy is tried again after a pause for as long as the plan has it. What if the received bytes do not
match the hash? Nothing is stored, and the coordinator learns which copy is doubtful. What if the object has arrived in
another way meanwhile? Then the task is done.

What if an object cannot be deleted? The deletion is tried again after a pause. It is reported only when no crash can
bring the object back, because the coordinator may forget it then.

What if a copy cannot be read now, because this machine is out of some resource? Then nothing is reported, and a
verification that the coordinator asked for is repeated later.

The *scrubber* finds damaged copies without being asked: it reads every stored object at a limited rate, round after
round. A damaged copy is removed and reported, and repaired like any other loss. One that cannot be read now is read
again in the next round.
"""

import asyncio
import hashlib
from bisect import bisect_left
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from weft.agent.objects.plan import ReplicaFinding, ReplicationTasks, TaskReport, WantedCopy
from weft.agent.objects.service import Pace, Stock, no_pace
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.api.fields import copy_fields
from weft.api.heartbeat import FindingReport, StoreReport, StoreTarget
from weft.model.constants import ERROR_LENGTH_MAX, MIB
from weft.model.errors import ObjectCorrupt, ObjectNotFound, StoreFailed, StoreFull, StoreUnreadable, WeftError
from weft.model.ids import Generation, NodeId
from weft.model.object import ObjectHash
from weft.runtime.restarting import Work

COPY_AGAIN_MS: Final = 2_000
"""The pause before a failed copy is tried again. A busy peer is mostly free by then."""
SCRUB_BYTES_PER_S: Final = 16 * MIB
"""How fast a node verifies its objects: a twentieth of a slow disk's rate. A terabyte takes less than a day."""
SCRUB_EVERY_MS: Final = 600_000
"""The pause between two rounds of verification. Without it, a small store would be read all the time."""
_SCRUB_PAUSE_S: Final = 2.0
"""After an object that could not be read, because the next one would fail too."""

Address = tuple[str, int]


class ObjectWorker:
    """The work on the objects of one incarnation of a node. `changed` is called when there is something to report.

    For an object that a client has stored, `uploaded` is set instead.
    """

    def __init__(
        self,
        stock: Stock,
        *,
        changed: Callable[[], None],
        address_of: Callable[[NodeId], Address | None],
        clock: AsyncClock,
        status_log: StatusLog,
        scrub_bytes_per_s: int,
        scrub_every_ms: int,
    ) -> None:
        self.tasks = ReplicationTasks()
        self.stock = stock
        self.uploaded = asyncio.Event()
        self._changed = changed
        self._address_of = address_of
        self._clock = clock
        self._status_log = status_log
        self._scrub_bytes_per_s = scrub_bytes_per_s
        self._scrub_every_ms = scrub_every_ms
        self._due = asyncio.Event()
        self._checking = False
        stock.listen(self._find)

    def report(self, task_report: TaskReport) -> StoreReport:
        """The heartbeat's report about objects."""
        return StoreReport(
            plan=self.tasks.generation,
            used_bytes=self.stock.used_bytes,
            free_bytes=self.stock.free_bytes,
            inventory=task_report.inventory,
            complete=task_report.complete,
            findings=[
                copy_fields(finding, FindingReport, hash=finding.object_hash, doubted=list(finding.doubted))
                for finding in task_report.findings
            ],
        )

    def apply_reply(self, task_report: TaskReport, target: StoreTarget | None) -> None:
        """Apply the reply to a heartbeat with this report. Without a `target` there are no tasks."""
        self.tasks.heard(task_report)
        if target is None:
            return
        if target.inventory != self.tasks.inventory:
            self.tasks.take_inventory(target.inventory, self.stock.hashes())
            self._changed()
        copies = [
            WantedCopy(
                object_hash=ObjectHash(copy.hash),
                size_bytes=copy.size_bytes,
                sources=tuple(NodeId(node_id) for node_id in copy.sources),
            )
            for copy in target.copies
        ]
        drops, checks = ([ObjectHash(one) for one in hashes] for hashes in (target.drops, target.checks))
        if self.tasks.aim(Generation(target.plan), copies, drops, checks):
            self._due.set()

    async def run_tasks(self) -> None:
        """Carry out the plan until cancelled."""
        running: dict[asyncio.Task[None], ObjectHash] = {}
        try:
            while True:
                self._due.clear()
                # Both calls get the same time. Otherwise a task that becomes due in between would be neither begun nor
                # waited for.
                now_s = self._clock.now_s()
                self._begin(running, now_s)
                await self._until_due(running, now_s)
                for task in [task for task in running if task.done()]:
                    del running[task]
        finally:
            # If this method is restarted, it begins them again.
            self._checking = False
            for task, object_hash in running.items():
                if task.cancel():
                    self.tasks.put_off(object_hash, self._clock.now_s())
            if running:
                await asyncio.wait(running)

    async def scrub(self) -> None:
        """Verify all stored objects, round after round, until cancelled.

        A round begins at another object after each start. Otherwise a node that restarts often would never verify the
        last ones. The time of the start chooses the object, so that a simulation is repeatable.
        """
        first = hashlib.sha256(str(self._clock.now_s()).encode()).hexdigest()
        while True:
            hashes = sorted(self.stock.hashes())
            start = bisect_left(hashes, first)
            for object_hash in [*hashes[start:], *hashes[:start]]:
                if self.stock.size_of(object_hash) is None:
                    continue
                finding = await self._verify(object_hash, self._pace)
                if finding is None:
                    await self._clock.sleep(_SCRUB_PAUSE_S)
                elif finding.state != "held":
                    self._find(finding)
            await self._clock.sleep(self._scrub_every_ms / 1_000)

    async def _pace(self, size_bytes: int) -> None:
        await self._clock.sleep(size_bytes / self._scrub_bytes_per_s)

    def _begin(self, running: dict["asyncio.Task[None]", ObjectHash], now_s: float) -> None:
        """Begin as many tasks as may run at once: all deletions, one verification and a few copies."""
        tasks = self.tasks

        def start(object_hash: ObjectHash, work: Work) -> None:
            running[asyncio.create_task(self._carry_out(object_hash, work))] = object_hash

        while (object_hash := tasks.next_drop()) is not None:
            tasks.begin(object_hash)
            start(object_hash, partial(self._drop, object_hash))
        # Only one at a time: a verification is never urgent, and reads as much as a copy does.
        if not self._checking and (object_hash := tasks.next_check(now_s)) is not None:
            self._checking = True
            tasks.begin(object_hash)
            start(object_hash, partial(self._check, object_hash))
        while (copy := tasks.next_copy(now_s)) is not None:
            tasks.begin_copy(copy)
            start(copy.object_hash, partial(self._copy, copy))

    async def _carry_out(self, object_hash: ObjectHash, work: Work) -> None:
        """Run one task. After an unexpected exception it is tried again later, and the others continue."""
        try:
            await work()
        except Exception as error:
            self._status_log.failure(f"a task for object {object_hash} failed, and will be retried", error)
            await self._clock.sleep(COPY_AGAIN_MS / 1_000)
            self.tasks.put_off(object_hash, self._clock.now_s())

    async def _until_due(self, running: Iterable["asyncio.Task[None]"], now_s: float) -> None:
        again_s = self.tasks.next_again_s(now_s)
        waits: set[asyncio.Future[Any]] = {asyncio.ensure_future(self._due.wait())}
        if again_s is not None:
            waits.add(asyncio.ensure_future(self._clock.sleep(max(0.0, again_s - self._clock.now_s()))))
        try:
            await asyncio.wait({*waits, *running}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()

    async def _drop(self, object_hash: ObjectHash) -> None:
        try:
            await self.stock.drop(object_hash)
        except WeftError as error:
            self._status_log.remark(f"object {object_hash} could not be deleted yet: {error}")
            # The deletion is under way until the pause is over. Then it is begun again if the plan still has it.
            await self._clock.sleep(COPY_AGAIN_MS / 1_000)
            self.tasks.put_off(object_hash, self._clock.now_s())
            return
        self._end(ReplicaFinding(object_hash=object_hash, state="dropped"))

    async def _check(self, object_hash: ObjectHash) -> None:
        try:
            finding = await self._verify(object_hash)
        finally:
            self._checking = False
        if finding is None:
            self.tasks.put_off(object_hash, self._clock.now_s() + COPY_AGAIN_MS / 1_000)
        else:
            self._end(finding)

    async def _copy(self, copy: WantedCopy) -> None:
        """Copy an object from the first source that works."""
        if self.stock.is_arriving(copy.object_hash):
            # A client is storing the object here too. Other nodes have reported it already, which led to this task.
            self.tasks.put_off(copy.object_hash, self._clock.now_s() + COPY_AGAIN_MS / 1_000)
            return
        reasons: list[str] = []
        doubted: list[NodeId] = []
        for source in copy.sources:
            address = self._address_of(source)
            if address is None:
                reasons.append(f"{source}: its address is not known")
                continue
            try:
                await self.stock.fetch(copy, source, *address)
            except StoreUnreadable as error:
                # Either the source's copy or the one here could not be read. Another source may be able to read its
                # copy.
                reasons.append(f"{source}: {error}")
            except (StoreFull, StoreFailed) as error:
                # Another source would not help.
                reasons.append(str(error))
                break
            except WeftError as error:
                reasons.append(f"{source}: {error}")
                if isinstance(error, ObjectCorrupt | ObjectNotFound):
                    doubted.append(source)
            else:
                self._end(ReplicaFinding(object_hash=copy.object_hash, state="held", doubted=tuple(doubted)))
                return
        error_text = "; ".join(reasons)[:ERROR_LENGTH_MAX] or "the plan names no source"
        failed = ReplicaFinding(object_hash=copy.object_hash, state="failed", error=error_text, doubted=tuple(doubted))
        self.tasks.fail(failed, self._clock.now_s() + COPY_AGAIN_MS / 1_000)
        self._status_log.remark(f"object {copy.object_hash} could not be copied to this node yet: {error_text}")
        self._changed()

    async def _verify(self, object_hash: ObjectHash, pace: Pace = no_pace) -> ReplicaFinding | None:
        """Verify a copy; None if it cannot be read now."""
        try:
            await self.stock.check(object_hash, pace)
        except (ObjectCorrupt, ObjectNotFound) as error:
            return ReplicaFinding.of_loss(object_hash, error)
        except WeftError as error:
            self._status_log.remark(f"object {object_hash} could not be verified: {error}")
            return None
        return ReplicaFinding(object_hash=object_hash, state="held")

    def _end(self, finding: ReplicaFinding) -> None:
        self.tasks.end(finding)
        self._take_note(finding)

    def _find(self, finding: ReplicaFinding) -> None:
        self.tasks.find(finding)
        if finding.state == "held":
            self.uploaded.set()
        else:
            self._take_note(finding)

    def _take_note(self, finding: ReplicaFinding) -> None:
        """Log every lost copy, since it may be the first sign of a failing disk, and send a heartbeat."""
        if finding.state in ("corrupt", "missing"):
            self._status_log.remark(f"the copy of object {finding.object_hash} is {finding.state}: {finding.error}")
        self._changed()
