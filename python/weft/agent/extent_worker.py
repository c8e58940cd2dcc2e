"""Carries out the steps that `Holdings` returns, in three concurrent lanes: fences, reservations and copies.

What if a step fails? A failed reservation is reported and not tried again until the coordinator drops it. A failed
fence is tried again after a pause. The node confirms a target only when its fences are in place, and the coordinator
hands out a grant only after that.
"""

import asyncio
import contextlib
from collections.abc import Iterator

from weft.agent.extent_plan import ExtentKey, Fence, Fill, Holdings, RaiseGeneration, Reserve
from weft.agent.memory_server import Memory
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.model.constants import ERROR_LENGTH_MAX
from weft.model.errors import ExtentLost, UnknownHandle, WeftError
from weft.model.ids import RegionId
from weft.model.sizes import format_size
from weft.runtime.waiting import wait_for_first

# A fence waits for transfers under older grants to end. If they do not within its deadline, it is repeated after this
# pause.
_FENCE_AGAIN_S = 0.5
# How long a restart waits for the running steps, and how often it checks them.
_PAUSING_S = 10.0
_PAUSING_LOOK_S = 0.01


class ReservationWorker:
    """The work on the memory of one incarnation of a node. `changed` is set when there is something new to report."""

    def __init__(
        self, holdings: Holdings, memory: Memory, *, lend_bytes: int, clock: AsyncClock, status_log: StatusLog
    ) -> None:
        self.changed = asyncio.Event()
        self._holdings = holdings
        self._memory = memory
        self._lend_bytes = lend_bytes
        self._clock = clock
        self._status_log = status_log
        self._fences_due = asyncio.Event()
        self._reservations_due = asyncio.Event()
        self._copies_due = asyncio.Event()
        self._step_ended = asyncio.Event()
        self._is_paused = False
        self._steps_running = 0

    def set_most(self, lend_bytes: int) -> None:
        """Change the most that the node may lend."""
        self._lend_bytes = lend_bytes

    def wake(self) -> None:
        """Wake all lanes after a change of the target."""
        self._fences_due.set()
        self._reservations_due.set()
        self._copies_due.set()

    async def await_steps(self, timeout_s: float) -> None:
        """Wait until the fences and reservations of the target are done, or for `timeout_s`."""

        async def done() -> None:
            while self._holdings.behind or self._holdings.is_reserving:
                self._step_ended.clear()
                await self._step_ended.wait()

        await wait_for_first(done(), self._clock.sleep(timeout_s))

    async def pause(self) -> bool:
        """Finish the running fence and reservation, and begin no others. Returns False if that takes too long."""
        self._is_paused, ends_s = True, self._clock.now_s() + _PAUSING_S
        while self._steps_running and self._clock.now_s() < ends_s:
            await self._clock.sleep(_PAUSING_LOOK_S)
        self._is_paused = not self._steps_running
        self.wake()
        return self._is_paused

    async def give_up_copies(self) -> None:
        """Release the copies that have no content yet, after the lanes were cancelled. New ones are planned."""
        for key, held in self._holdings.states():
            if held.state == "reserved":
                await self._give_up(key, "its node was restarted during this copy")

    @contextlib.contextmanager
    def _running_step(self) -> Iterator[None]:
        self._steps_running += 1
        try:
            yield
        finally:
            self._steps_running -= 1
            self._step_ended.set()

    async def run_fences(self) -> None:
        """Carry out fences and releases until cancelled."""
        while True:
            step = None if self._is_paused else self._holdings.next_fence()
            if step is None:
                self._fences_due.clear()
                await self._fences_due.wait()
                continue
            try:
                with self._running_step():
                    await self._run_fence(step)
            except WeftError as error:
                self._status_log.remark(f"{_described(step)} failed and will be retried: {error}")
                await self._clock.sleep(_FENCE_AGAIN_S)
                continue
            self.changed.set()
            # Released memory may make room for a reservation.
            self._reservations_due.set()

    async def run_reservations(self) -> None:
        """Carry out reservations until cancelled."""
        while True:
            step = None if self._is_paused else self._holdings.next_reservation()
            if step is None:
                self._reservations_due.clear()
                await self._reservations_due.wait()
                continue
            self._holdings.begin(step)
            with self._running_step():
                refusal = await self._reserve(step)
            if refusal is None:
                self._holdings.reserved(step)
                self._copies_due.set()
            else:
                self._holdings.refused(step, refusal)
                self._status_log.remark(f"cannot hold extent {step.extent.index} of {step.extent.region}: {refusal}")
            self.changed.set()
            self._fences_due.set()

    async def run_copies(self) -> None:
        """Fetch the content of copies until cancelled."""
        while True:
            step = self._holdings.next_copy()
            if step is None:
                self._copies_due.clear()
                await self._copies_due.wait()
                continue
            extent = step.extent
            error = await self._fill(step)
            if error is None:
                self._holdings.filled(step)
            else:
                self._status_log.remark(f"cannot copy extent {extent.index} of {extent.region}: {error}")
                await self._give_up(extent.key, error)
                self._holdings.not_filled(step)
            self.changed.set()
            self._fences_due.set()
            self._reservations_due.set()

    async def give_up_lost(self) -> None:
        """Release the extents that the disk has lost, and report them as failed, so that they are repaired."""
        for region_id, index in self._memory.lost_extents():
            error = "its disk has failed to write it"
            self._status_log.remark(f"extent {index} of region {region_id} is lost: {error}")
            await self._give_up((RegionId(region_id), index), error)

    async def _fill(self, step: Fill) -> str | None:
        """Fetch a copy's content from the first node that has it; returns the last reason if none does."""
        extent, error = step.extent, "no node has its content"
        for node_id, incarnation in step.source.replicas:
            try:
                await self._memory.fill_copy(
                    extent.region_id,
                    extent.index,
                    extent.memory_bytes,
                    extent.generation,
                    node_id,
                    incarnation,
                    step.source.torn,
                )
            except WeftError as failure:
                error = str(failure)[:ERROR_LENGTH_MAX]
            except Exception as failure:
                error = self._unexpected("copying an extent failed", failure)
            else:
                return None
        return error

    async def _give_up(self, key: ExtentKey, error: str) -> None:
        """Release an extent whose content is of no use, and report that."""
        try:
            with contextlib.suppress(ExtentLost, UnknownHandle):
                await self._memory.release_extent(*key)
        finally:
            # A cancelled release still ends, in its thread.
            self._holdings.spoiled(key, error)
        self.changed.set()

    async def _reserve(self, step: Reserve) -> str | None:
        """Reserve memory for an extent; returns the reason if that fails."""
        extent = step.extent
        free_bytes = self._lend_bytes - self._holdings.reserved_bytes
        if extent.memory_bytes > free_bytes:
            # The coordinator may have planned with the lent size of an earlier incarnation, before it heard of this
            # one.
            return (
                f"{format_size(extent.memory_bytes)} exceeds the {format_size(max(0, free_bytes))} that is free of "
                f"the {format_size(self._lend_bytes)} this node lends"
            )
        try:
            reserve = self._memory.reserve_extent if extent.copy_from is None else self._memory.reserve_copy
            await reserve(extent.region_id, extent.index, extent.memory_bytes, extent.generation)
        except WeftError as error:
            return str(error)[:ERROR_LENGTH_MAX]
        except Exception as error:
            return self._unexpected("reserving an extent failed", error)
        return None

    def _unexpected(self, what: str, error: Exception) -> str:
        """Report a defect as the step's failure. A step that has begun must end, or its extent would wait forever."""
        self._status_log.failure(what, error)
        return repr(error)[:ERROR_LENGTH_MAX]

    async def _run_fence(self, step: Fence) -> None:
        if isinstance(step, RaiseGeneration):
            await self._memory.raise_generation(step.region_id, step.generation)
            self._holdings.raised(step)
            for region_id, index in self._memory.spoiled_extents():
                key = (RegionId(region_id), index)
                await self._give_up(key, "a program exited without flushing during this copy")
            return
        # It does not matter if the extent is gone already.
        with contextlib.suppress(ExtentLost, UnknownHandle):
            await self._memory.release_extent(step.region_id, step.index)
        self._holdings.released(step)


def _described(step: Fence) -> str:
    if isinstance(step, RaiseGeneration):
        return f"rejecting grants of region {step.region_id} older than {step.generation}"
    return f"releasing extent {step.index} of region {step.region_id}"
