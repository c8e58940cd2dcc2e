"""`Transfer`: one movement of bytes, which can be awaited, polled, waited for or cancelled.

It ends as done, failed or cancelled, and the result stays the same. Awaiting needs no thread: the engine makes an
eventfd readable, and the event loop then reads which of its transfers have ended. No engine thread calls Python.
"""

import weakref
from collections.abc import Generator
from typing import TYPE_CHECKING, Final, Literal, cast

from weft import _native
from weft.model.durations import timeout_in_ms

if TYPE_CHECKING:
    import asyncio

State = Literal["queued", "in_flight", "done", "failed", "cancelled"]

_TERMINAL: Final = frozenset({"done", "failed", "cancelled"})


class _LoopNotifier:
    """One event loop's eventfd, and the futures that wait for transfers to end."""

    def __init__(self, loop: "asyncio.AbstractEventLoop") -> None:
        self.notifier = _native.Notifier()
        self._waiting: dict[int, list[asyncio.Future[None]]] = {}
        loop.add_reader(self.notifier.fileno(), self._ended)

    async def wait_for(self, loop: "asyncio.AbstractEventLoop", native: _native.Transfer) -> None:
        future = loop.create_future()
        # Transfers of two endpoints may have the same number; a future that was woken for the other one waits again.
        self._waiting.setdefault(native.id, []).append(future)
        native.notify(self.notifier)
        try:
            await future
        finally:
            # A cancelled future is removed, because it would keep its event loop alive.
            left = [other for other in self._waiting.pop(native.id, ()) if other is not future]
            if left:
                self._waiting[native.id] = left

    def _ended(self) -> None:
        for number in self.notifier.take():
            for future in self._waiting.pop(number, ()):
                if not future.done():
                    future.set_result(None)


_notifiers: "weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopNotifier]" = weakref.WeakKeyDictionary()


def _notifier_of(loop: "asyncio.AbstractEventLoop") -> _LoopNotifier:
    found = _notifiers.get(loop)
    if found is None:
        found = _notifiers[loop] = _LoopNotifier(loop)
    return found


class Transfer:
    """An asynchronous transfer. Its buffers are pinned until it completes."""

    __slots__ = ("_native",)

    def __init__(self, native: "_native.Transfer") -> None:  # The slot hides the module from `inspect`.
        self._native = native

    @property
    def state(self) -> State:
        """Current state: queued, in_flight, done, failed or cancelled."""
        return cast("State", self._native.poll()[0])

    def poll(self) -> bool:
        """Whether the transfer has completed; `result` then gives the outcome.

        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     other.connect(owner.metadata).recv(bytearray(3)).poll()
        False
        """
        return self._native.poll()[0] in _TERMINAL

    def wait(self, *, timeout: float | None = None) -> int:
        """Wait for completion and return the number of bytes transferred. A failed transfer raises its error.

        Args:
            timeout: How many seconds to wait. Default: until the transfer ends, at the latest at its own deadline.

        Raises:
            Busy: It is still running after `timeout`. It continues.
            Cancelled: It was cancelled.
            TimedOut: It missed its own deadline.

        >>> with weft.Endpoint() as owner, weft.Endpoint() as other, owner.register(bytearray(b"abcdef")) as memory:
        ...     other.connect(owner.metadata).read(memory.advertise(), bytearray(6)).wait(timeout=10)
        6
        """
        return self._native.wait(timeout_in_ms(timeout))

    def result(self) -> int:
        """The number of bytes transferred. Raises the transfer's error, `Cancelled`, or `Busy` while it is running."""
        return self._native.result()

    def cancel(self) -> None:
        """Request cancellation. It takes effect once the buffers are free, unless the transfer completes first.

        >>> import contextlib
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     transfer = other.connect(owner.metadata).recv(bytearray(3))
        ...     transfer.cancel()
        ...     with contextlib.suppress(weft.errors.Cancelled):
        ...         transfer.wait()
        >>> transfer.state
        'cancelled'
        """
        self._native.cancel()

    def __await__(self) -> Generator[object, None, int]:
        """Wait in an event loop. Cancelling the wait cancels the transfer."""
        return self._wait().__await__()

    async def _wait(self) -> int:
        import asyncio  # Most programs have no event loop, and start sooner without it.

        loop = asyncio.get_running_loop()
        try:
            while not self.poll():
                await _notifier_of(loop).wait_for(loop, self._native)
        except asyncio.CancelledError:
            self.cancel()
            raise
        return self._native.result()

    def __repr__(self) -> str:
        state, moved = self._native.poll()
        return f"<Transfer {self._native.id} {state}{f', {moved} bytes' if state == 'done' else ''}>"
