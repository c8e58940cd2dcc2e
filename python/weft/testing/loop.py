"""An asyncio event loop with virtual time. It never waits, and the same seed always gives the same run.

Orders that asyncio guarantees are kept: callbacks of one process run in the order in which they were scheduled. Where
asyncio guarantees none, the seed decides: which process runs first, and which of two simultaneous timers. Futures and
tasks are numbered and use their number as hash, so that sets of them are always iterated in the same order.

A paused process keeps its callbacks until it is resumed, as after SIGSTOP, so its timers fire late. There are no
threads. Work for an executor is done at once, and its result arrives a moment later.
"""

import asyncio
import heapq
import random
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol

_EXECUTOR_S_MAX: Final = 0.002
"""The longest simulated duration of an executor call: a small file operation."""
_CALLBACKS_MAX: Final = 2_000_000
"""Callbacks allowed at one moment in virtual time. More means an endless loop."""


class Owner(Protocol):
    """The process to which callbacks belong."""

    @property
    def paused(self) -> bool:
        """Whether its callbacks must wait."""

    @property
    def alive(self) -> bool:
        """Whether it still runs."""


OWNER: Final[ContextVar["Owner | None"]] = ContextVar("owner", default=None)
"""The process to which the running code belongs. Tasks and timers inherit it through their context."""


class StuckError(Exception):
    """Nothing is left to run although something is awaited, or callbacks loop without letting time pass."""


class NumberedFuture[T](asyncio.Future[T]):
    """A future with a number as its hash, and an owner."""

    def __init__(self, number: int, owner: Owner | None, *, loop: asyncio.AbstractEventLoop) -> None:
        self.number = number
        self.owner = owner
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self.number


class NumberedTask[T](asyncio.Task[T]):
    """A task with a number as its hash, and an owner."""

    def __init__(
        self,
        number: int,
        owner: Owner | None,
        coro: Coroutine[Any, Any, T],
        *,
        loop: asyncio.AbstractEventLoop,
        name: object,
        context: Context | None,
    ) -> None:
        self.number = number
        self.owner = owner
        super().__init__(coro, loop=loop, name=str(name or f"task-{number}"), context=context)

    def __hash__(self) -> int:
        return self.number


if TYPE_CHECKING:
    # For the type checker, the abstract loop needs sockets, signals and subprocesses. Simulated processes have none,
    # and using one raises the abstract loop's NotImplementedError.
    _Loop = asyncio.BaseEventLoop
else:
    _Loop = asyncio.AbstractEventLoop


class SimulatedLoop(_Loop):
    """Runs callbacks, and advances its clock to the next timer when none are left."""

    def __init__(self, seed: int | str = 0) -> None:
        self.mishaps: list[str] = []
        self._random = random.Random(f"loop {seed}")
        self._now_s = 0.0
        self._number = 0
        self._timers: list[tuple[float, float, int, asyncio.TimerHandle]] = []
        self._ready: dict[Owner | None, deque[asyncio.Handle]] = {}
        self._running = False
        self._stopping = False
        self._closed = False
        self._since_step = 0

    def time(self) -> float:
        """Seconds since the simulation started."""
        return self._now_s

    def run_for(self, duration_s: float) -> None:
        """Run for this much virtual time."""
        self.run_until(lambda: False, duration_s)

    def run_until(self, holds: Callable[[], bool], limit_s: float) -> bool:
        """Run until a condition holds, checked before time advances, or until the limit. Returns whether it holds.

        Args:
            holds: The condition.
            limit_s: The most virtual seconds to run.

        >>> from weft.testing import SimulatedLoop
        >>> loop = SimulatedLoop(7)
        >>> loop.run_until(lambda: False, 3600), loop.time()
        (False, 3600.0)
        >>> loop.close()
        """
        deadline_s = self._now_s + limit_s
        self._enter()
        try:
            while True:
                self._run_ready()
                if holds():
                    return True
                if not self._pass_time(deadline_s):
                    return holds()
        finally:
            self._leave()

    def run_until_complete(self, future: Any) -> Any:
        """Run until a future or coroutine is done; returns its result. Used by `asyncio.Runner`."""
        awaited: asyncio.Future[Any] = asyncio.ensure_future(future, loop=self)
        self._enter()
        try:
            while not awaited.done():
                self._run_ready(awaited.done)
                if not awaited.done() and not self._pass_time(float("inf")):
                    raise StuckError("nothing is left to run, and what was waited for has not happened")
        finally:
            self._leave()
        return awaited.result()

    def run_forever(self) -> None:
        """Run until `stop`, or until nothing is left to run."""
        self._stopping = False
        self._enter()
        try:
            while not self._stopping:
                self._run_ready(lambda: self._stopping)
                if not self._stopping and not self._pass_time(float("inf")):
                    return
        finally:
            self._leave()

    def stop(self) -> None:
        """End `run_forever` after the current callback."""
        self._stopping = True

    def is_running(self) -> bool:
        """Whether the loop is running."""
        return self._running

    def is_closed(self) -> bool:
        """Whether the loop is closed."""
        return self._closed

    def close(self) -> None:
        """Close the loop and drop all callbacks."""
        self._closed = True
        self._ready.clear()
        self._timers.clear()

    async def shutdown_asyncgens(self) -> None:
        """Do nothing: asynchronous generators are not tracked."""

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 — asyncio's signature.
        """Do nothing: there is no executor."""

    def call_soon[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Run a callback after the earlier ones of its process."""
        handle = asyncio.Handle(callback, args, self, context)
        self._put(handle, OWNER.get() if context is None else context.get(OWNER))
        return handle

    def call_soon_threadsafe[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Like `call_soon`, because there is only one thread."""
        return self.call_soon(callback, *args, context=context)

    def call_later[*Ts](
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Run a callback after a delay."""
        return self.call_at(self._now_s + max(0.0, delay), callback, *args, context=context)

    def call_at[*Ts](
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Run a callback at a time. The seed decides the order of simultaneous ones."""
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._number += 1
        heapq.heappush(self._timers, (when, self._random.random(), self._number, handle))
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        """Create a numbered future."""
        self._number += 1
        return NumberedFuture(self._number, OWNER.get(), loop=self)

    def create_task[T](
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: Context | None = None,
        eager_start: bool | None = None,
    ) -> asyncio.Task[T]:
        """Create a numbered task, owned by the current process."""
        assert not eager_start, "a simulated task starts at the loop's next step"
        self._number += 1
        owner = OWNER.get() if context is None else context.get(OWNER)
        return NumberedTask(self._number, owner, coro, loop=self, name=name, context=context)

    def run_in_executor[T, *Ts](
        self,
        executor: Any,  # noqa: ARG002
        func: Callable[[*Ts], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        """Run the function at once; its result arrives a moment later, as from a thread."""
        future: asyncio.Future[T] = self.create_future()
        result: T | None = None
        error: Exception | None = None
        try:
            result = func(*args)
        except Exception as caught:
            error = caught
        self.call_later(self._random.random() * _EXECUTOR_S_MAX, _settle, future, result, error)
        return future

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record unhandled exceptions, which fail the simulation. Those of killed processes are ignored."""
        owner = getattr(context.get("future") or context.get("task"), "owner", None)
        if owner is not None and not owner.alive:
            return
        error = context.get("exception")
        self.mishaps.append(f"{context.get('message')}: {error!r}")

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Like `call_exception_handler`."""
        self.call_exception_handler(context)

    def get_debug(self) -> bool:
        """Always off, because debugging uses real time."""
        return False

    def set_debug(self, enabled: bool) -> None:
        """Ignored."""

    def tasks_of(self, owner: Owner) -> list[asyncio.Task[Any]]:
        """The unfinished tasks of a process, oldest first."""
        mine = {
            task.number: task
            for task in asyncio.all_tasks(self)
            if isinstance(task, NumberedTask) and task.owner is owner
        }
        return [mine[number] for number in sorted(mine)]

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: a cancelled timer is skipped when its time comes."""

    def _put(self, handle: asyncio.Handle, owner: Owner | None) -> None:
        waiting = self._ready.get(owner)
        if waiting is None:
            waiting = self._ready[owner] = deque()
        waiting.append(handle)

    def _enter(self) -> None:
        assert not self._running, "a loop runs once at a time"
        assert not self._closed, "a closed loop runs no more"
        self._running = True
        asyncio._set_running_loop(self)

    def _leave(self) -> None:
        self._running = False
        asyncio._set_running_loop(None)

    def _run_ready(self, enough: Callable[[], bool] | None = None) -> None:
        """Run callbacks until none is ready. The seed decides which process is next."""
        ready = self._ready
        while True:
            owners = [owner for owner, waiting in ready.items() if waiting and (owner is None or not owner.paused)]
            if not owners:
                return
            owner = owners[0] if len(owners) == 1 else owners[int(self._random.random() * len(owners))]
            waiting = ready[owner]
            # Runs the callbacks that are ready now. Those scheduled meanwhile run in the process's next turn.
            for _ in range(len(waiting)):
                handle = waiting.popleft()
                if not handle.cancelled():
                    handle._run()
                if enough is not None and enough():
                    return
            self._since_step += 1
            if self._since_step > _CALLBACKS_MAX:
                raise StuckError("callbacks follow each other and no time passes")
            if not waiting and owner is not None:
                ready.pop(owner, None)

    def _pass_time(self, deadline_s: float) -> bool:
        """Advance to the next timer, or to the deadline if that comes first; returns False then."""
        timers = self._timers
        while timers and timers[0][3].cancelled():
            heapq.heappop(timers)
        self._since_step = 0
        if not timers or timers[0][0] > deadline_s:
            if deadline_s != float("inf"):
                self._now_s = max(self._now_s, deadline_s)
            return False
        self._now_s = max(self._now_s, timers[0][0])
        while timers and timers[0][0] <= self._now_s:
            handle = heapq.heappop(timers)[3]
            if not handle.cancelled():
                self._put(handle, handle._context.get(OWNER))  # type: ignore[attr-defined]
        return True


def _settle(future: "asyncio.Future[Any]", result: Any, error: Exception | None) -> None:
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)
