"""The coordinator's plan for a node's objects: chooses the next task, and collects the findings to report.

A plan is always complete and has a generation. It lists objects to copy, to delete and to verify. An older plan is
ignored, and a repeated one changes nothing. Tasks that a newer plan no longer has are dropped if they have not begun;
begun ones are finished, since their result is a fact in any case.

Each finding is about one object: it is held, missing, corrupt, or could not be copied. Findings are kept until a
heartbeat that carried them was answered, so none is lost, and a newer one about the same object replaces the older one.
An *inventory* is the list of all held objects, which a coordinator requests once, under a new number. The last part of
the list is marked as complete, so the coordinator knows which objects are missing.

This file does no I/O. `ObjectWorker` carries out what `next_copy`, `next_drop` and `next_check` return, and reports the
result.
"""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, Literal, Self

from msgspec import Struct

from weft.api.heartbeat import OBJECT_REPORTS_MAX
from weft.model.constants import ERROR_LENGTH_MAX
from weft.model.errors import ObjectCorrupt, ObjectNotFound
from weft.model.ids import Generation, NodeId
from weft.model.object import ObjectHash

COPIES_AT_ONCE_MAX: Final = 2
"""Copies that a node makes at once for repair. Few, so that it has bandwidth left for its work."""

State = Literal["held", "missing", "corrupt", "dropped", "failed"]


class WantedCopy(Struct, frozen=True, kw_only=True):
    """An object to copy from the first of these nodes that has it."""

    object_hash: ObjectHash
    size_bytes: int
    sources: tuple[NodeId, ...]


class ReplicaFinding(Struct, frozen=True, kw_only=True):
    """The new state of an object on this node. `doubted` are sources whose copies were wrong."""

    object_hash: ObjectHash
    state: State
    error: str | None = None
    doubted: tuple[NodeId, ...] = ()

    @classmethod
    def of_loss(cls, object_hash: ObjectHash, error: ObjectCorrupt | ObjectNotFound) -> Self:
        """The finding for a copy that is gone or damaged."""
        state: State = "corrupt" if isinstance(error, ObjectCorrupt) else "missing"
        return cls(object_hash=object_hash, state=state, error=error.message[:ERROR_LENGTH_MAX])


class TaskReport(Struct, frozen=True, kw_only=True):
    """The findings for one heartbeat. `inventory` is the number of the requested list, 0 for none."""

    findings: tuple[ReplicaFinding, ...]
    inventory: int
    complete: bool


class ReplicationTasks:
    """The tasks of one incarnation of a node.

    `aim` sets a new plan at any time. A copy goes from `next_copy` over `begin_copy` to `end`, `fail` or `put_off`;
    deletions and checks from `next_drop` or `next_check` over `begin` to `end` or `put_off`. `task_report` is what the
    next heartbeat says, and `heard` notes that it was answered.
    """

    def __init__(self) -> None:
        self.generation = Generation(0)
        """The generation of the current plan."""
        self._copies: dict[ObjectHash, WantedCopy] = {}
        self._drops: dict[ObjectHash, None] = {}
        self._checks: dict[ObjectHash, None] = {}
        self._under_way: set[ObjectHash] = set()
        self._copying: set[ObjectHash] = set()
        self._again_at_s: dict[ObjectHash, float] = {}
        self._findings: dict[ObjectHash, ReplicaFinding] = {}
        self.inventory = 0
        """The number of the last requested list."""
        self._list: dict[ObjectHash, None] = {}
        self._said_all = 0

    @property
    def is_eager(self) -> bool:
        """Whether there are findings, so that the next heartbeat should be sent at once."""
        return bool(self._findings or self._list) or self._said_all != self.inventory

    def aim(
        self,
        generation: Generation,
        copies: Sequence[WantedCopy],
        drops: Sequence[ObjectHash],
        checks: Sequence[ObjectHash],
    ) -> bool:
        """Set the plan; returns False if it is not newer than the current one."""
        if generation <= self.generation:
            return False
        self.generation = generation
        self._copies = {copy.object_hash: copy for copy in copies}
        self._drops = dict.fromkeys(drops)
        self._checks = dict.fromkeys(checks)
        self._again_at_s = {
            one: at_s for one, at_s in self._again_at_s.items() if one in self._copies or one in self._checks
        }
        return True

    def next_copy(self, now_s: float) -> WantedCopy | None:
        """The next object to copy. Only a few run at a time, and a failed one waits before it is tried again."""
        if len(self._copying) >= COPIES_AT_ONCE_MAX:
            return None
        for object_hash, copy in self._copies.items():
            if object_hash not in self._under_way and self._again_at_s.get(object_hash, 0.0) <= now_s:
                return copy
        return None

    def next_again_s(self, now_s: float) -> float | None:
        """The time at which the next failed task may be tried again, or None.

        Tasks that are due already wait for another task to end, so they need no timer.
        """
        waiting = [at_s for one, at_s in self._again_at_s.items() if one not in self._under_way and at_s > now_s]
        return min(waiting, default=None)

    def next_drop(self) -> ObjectHash | None:
        """The next object to delete."""
        return next((one for one in self._drops if one not in self._under_way), None)

    def next_check(self, now_s: float) -> ObjectHash | None:
        """The next object to verify. One that could not be read waits before it is tried again."""
        for object_hash in self._checks:
            if object_hash not in self._under_way and self._again_at_s.get(object_hash, 0.0) <= now_s:
                return object_hash
        return None

    def begin_copy(self, copy: WantedCopy) -> None:
        """Note that a copy has begun. It ends with `end`, `fail` or `put_off`."""
        self._copying.add(copy.object_hash)
        self._under_way.add(copy.object_hash)

    def begin(self, object_hash: ObjectHash) -> None:
        """Note that a deletion or verification has begun. It ends with `end` or `put_off`."""
        self._under_way.add(object_hash)

    def end(self, finding: ReplicaFinding) -> None:
        """Note that a task is done, with its finding."""
        self._forget(finding.object_hash)
        self.find(finding)

    def fail(self, finding: ReplicaFinding, again_at_s: float) -> None:
        """Note that a copy has failed. The failure is reported, and the copy is tried again while the plan has it."""
        self.put_off(finding.object_hash, again_at_s)
        self.find(finding)

    def put_off(self, object_hash: ObjectHash, again_at_s: float) -> None:
        """Note that a task gave no result. Nothing is reported, and it is tried again while the plan has it."""
        self._under_way.discard(object_hash)
        self._copying.discard(object_hash)
        if object_hash in self._checks or object_hash in self._copies:
            self._again_at_s[object_hash] = again_at_s

    def find(self, finding: ReplicaFinding) -> None:
        """Add a finding, whether it comes from a task or not."""
        if finding.state != "held":
            self._list.pop(finding.object_hash, None)
        self._findings[finding.object_hash] = finding

    def take_inventory(self, number: int, held: Iterable[ObjectHash]) -> None:
        """Begin to report all held objects, because the coordinator has requested the list under a new number."""
        self.inventory = number
        self._list = dict.fromkeys(held)

    def task_report(self) -> TaskReport:
        """The report for the next heartbeat: findings first, then the list, as much as fits."""
        findings = list(self._findings.values())[:OBJECT_REPORTS_MAX]
        listed = OBJECT_REPORTS_MAX - len(findings)
        said = {finding.object_hash for finding in findings}
        findings += [
            ReplicaFinding(object_hash=one, state="held") for one in islice(self._list, listed) if one not in said
        ]
        complete = len(self._list) <= listed and len(self._findings) <= OBJECT_REPORTS_MAX
        return TaskReport(findings=tuple(findings), inventory=self.inventory, complete=complete)

    def heard(self, task_report: TaskReport) -> None:
        """Note that a heartbeat with this report was answered, and drop its findings, except newer ones."""
        for finding in task_report.findings:
            if self._findings.get(finding.object_hash) is finding:
                del self._findings[finding.object_hash]
        if task_report.inventory != self.inventory:
            return
        for finding in task_report.findings:
            self._list.pop(finding.object_hash, None)
        if task_report.complete:
            self._said_all = task_report.inventory

    def _forget(self, object_hash: ObjectHash) -> None:
        self._under_way.discard(object_hash)
        self._copying.discard(object_hash)
        self._copies.pop(object_hash, None)
        self._drops.pop(object_hash, None)
        self._checks.pop(object_hash, None)
        self._again_at_s.pop(object_hash, None)
