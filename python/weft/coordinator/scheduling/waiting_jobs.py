"""Jobs that wait for a slot.

Interactive jobs come before batch jobs, and within each kind the job that has waited longest comes first. The queue has
space for a few jobs. When one more comes, the policy of the node API decides:

    reject     the new job is refused
    drop-lru   the job that has waited longest is refused: a batch job if there is one, and never an interactive job
               for a batch job

What if a caller repeats its request, because the connection broke while it waited? The repeat takes the place of the
earlier request in the queue.
"""

import asyncio
from collections.abc import Callable, Hashable
from enum import StrEnum

import msgspec

from weft.config.coordinator import ADMISSION_CAPACITY
from weft.coordinator.scheduling.session_slots import Job
from weft.model.errors import AdmissionRejected, ModelNotAvailable, NodeUnavailable, PoolUnavailable, QueueFullDropped
from weft.model.ids import NodeId

Place = Callable[[NodeId], Job]
"""Places a job on a node. Raises if that is not possible now."""


class Policy(StrEnum):
    """What happens when a job comes and the queue is full."""

    REJECT = "reject"
    DROP_LRU = "drop-lru"


class Admission(msgspec.Struct, frozen=True):
    """The queue's size, and what happens when it is full."""

    capacity: int = ADMISSION_CAPACITY
    policy: Policy = Policy.REJECT


class Priority(StrEnum):
    """Whether a person waits for the result of a job."""

    INTERACTIVE = "interactive"
    BATCH = "batch"


class _Waiting(msgspec.Struct, frozen=True, eq=False):
    place: Place
    answer: asyncio.Future[Job]


class AdmissionQueue:
    """The jobs that wait."""

    def __init__(self, admission: Admission) -> None:
        self._capacity, self._policy = admission.capacity, admission.policy
        # In the order in which jobs are placed.
        self._queues: dict[Priority, dict[Hashable, _Waiting]] = {priority: {} for priority in Priority}
        self._draining = False

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    async def wait(
        self,
        request: Hashable,
        place: Place,
        priority: Priority,
        wait_ms: int,
        refusal: PoolUnavailable,
        abandoned: asyncio.Future[None] | None = None,
    ) -> Job:
        """Wait until `place` succeeds on a node, and return the job. Raises `refusal` after `wait_ms`.

        `request` is the same for a request and its repeats. Raises `AdmissionRejected` if the queue is full, and
        `QueueFullDropped` if the job has to leave it for another one. The wait also ends when `abandoned` is done.
        """
        if self._draining:
            raise refusal
        queue = self._queues[priority]
        earlier = queue.get(request)
        if earlier is None and len(self) >= self._capacity:
            self._make_room(priority)
        waiting = _Waiting(place, asyncio.get_running_loop().create_future())
        queue[request] = waiting
        if abandoned is not None:
            abandoned.add_done_callback(lambda done: None if done.cancelled() else _refuse(waiting, refusal))
        if earlier is not None:
            _refuse(earlier, refusal)
        try:
            await asyncio.wait({waiting.answer}, timeout=wait_ms / 1_000)
        finally:
            if queue.get(request) is waiting:
                del queue[request]
        if not waiting.answer.done():
            raise refusal
        return waiting.answer.result()

    def offer(self, node_id: NodeId) -> None:
        """Place waiting jobs on a node that may have a free slot."""
        for queue in self._queues.values():
            for waiting in queue.values():
                if waiting.answer.done():
                    continue
                try:
                    waiting.answer.set_result(waiting.place(node_id))
                except PoolUnavailable, NodeUnavailable, ModelNotAvailable:
                    # The node cannot take this job; another one may.
                    continue

    def drain(self) -> None:
        """Refuse all waiting jobs: the process is stopping."""
        self._draining = True
        for queue in self._queues.values():
            for waiting in queue.values():
                _refuse(waiting, PoolUnavailable("the coordinator is stopping; try again", refused={}))

    def _make_room(self, priority: Priority) -> None:
        """Make a job leave the full queue for one of this priority, or refuse the new one."""
        queue = self._queues[Priority.BATCH] or self._queues[priority]
        if self._policy is Policy.REJECT or not queue:
            raise AdmissionRejected(
                f"{len(self)} jobs are waiting for a slot, the limit set by ORCHD_ADMISSION_CAPACITY", waiting=len(self)
            )
        oldest = next(iter(queue))
        _refuse(
            queue.pop(oldest),
            QueueFullDropped("dropped from the full queue in favour of a newer job", waiting=len(self)),
        )


def _refuse(waiting: _Waiting, reason: PoolUnavailable | QueueFullDropped) -> None:
    if not waiting.answer.done():
        waiting.answer.set_exception(reason)
