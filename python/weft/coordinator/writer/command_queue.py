"""The commands that wait for the writer's backend, and their answers."""

import asyncio
from collections import deque
from collections.abc import Coroutine
from typing import Final

from weft.coordinator.writer.deciding import Pending
from weft.coordinator.writer.group_commit import GroupCommit
from weft.coordinator.writer.idempotency import CommandResult
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import (
    BatchTooLarge,
    Unavailable,
    WeftError,
)
from weft.runtime.telemetry import Metrics

BATCH_COMMANDS_MAX: Final = 512
"""Commands in one batch. A larger batch would save little per sync, and delay its first command."""
QUEUE_COMMANDS_MAX: Final = 8_192
"""Commands that may wait: about a second of work. Later ones would be answered too late to be useful."""


class CommandQueue:
    """A bounded queue. Its one reader takes a batch at a time, and has `write_ms_max` to write it."""

    def __init__(
        self, metrics: Metrics, count_max: int = QUEUE_COMMANDS_MAX, write_ms_max: int = REQUEST_MS_MAX
    ) -> None:
        self.write_ms_max = write_ms_max
        self.is_closing = False
        self.group_commit = GroupCommit()
        self._waiting: deque[Pending] = deque()
        self._count_max = count_max
        self._wake = asyncio.Event()
        self._commands = metrics.counter("weft_commands_total", "Commands decided, by outcome.", ("outcome",))
        metrics.gauge("weft_queue_commands", "Commands waiting for the writer.", lambda: len(self._waiting))

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, pending: Pending) -> None:
        """Raises `Unavailable` if the queue is full."""
        if len(self._waiting) >= self._count_max:
            raise Unavailable(f"{len(self._waiting)} commands are already queued; try again", reason="busy")
        self._waiting.append(pending)
        self._wake.set()
        self.group_commit.see(len(self._waiting))

    def take(self, count_max: int = BATCH_COMMANDS_MAX) -> list[Pending]:
        """Remove the oldest commands."""
        return [self._waiting.popleft() for _ in range(min(len(self._waiting), count_max))]

    def put_back(self, taken: list[Pending]) -> None:
        """Make these the first of the next batch."""
        self._waiting.extendleft(reversed(taken))

    async def wait(self) -> None:
        """Wait for the next `put`, `wake` or `close`."""
        self._wake.clear()
        await self._wake.wait()

    def wake(self) -> None:
        self._wake.set()

    def close(self) -> None:
        self.is_closing = True
        self._wake.set()
        self.group_commit.stop_waiting()

    async def write_in_time(self, batch: list[Pending], write: Coroutine[None, None, None]) -> None:
        """Run `write`, and refuse the batch's callers if that takes too long. The write is finished in any case.

        The deadline covers the append, and after a failed one also reading the log. Commands that arrived meanwhile are
        refused too when they have waited for as long.
        """
        writing, timeout_s = asyncio.ensure_future(write), self.write_ms_max / 1_000
        try:
            done, _ = await asyncio.wait({writing}, timeout=timeout_s)
            if not done:
                self.refuse_unwritten(batch, "the journal timed out, and may still commit this")
            while not done:
                count = len(self._waiting)
                done, _ = await asyncio.wait({writing}, timeout=timeout_s)
                if not done:
                    self.refuse_unwritten(self.take(count), "the journal timed out on an earlier batch")
        finally:
            writing.cancel()
        await writing

    def halve(self, batch: list[Pending], size_bytes: int, limit_bytes: int) -> bool:
        """Put back half of the commands of a too large batch. Refuses a single one and returns False."""
        if len(batch) == 1:
            error = BatchTooLarge(
                f"this needs {size_bytes} bytes in the log, and the batch limit is {limit_bytes}; split the request",
                size_bytes=size_bytes,
                limit_bytes=limit_bytes,
            )
            self.answer(batch[0], error)
            return False
        half = len(batch) // 2
        self.put_back(batch[half:])
        del batch[half:]
        return True

    def answer(self, pending: Pending, outcome: CommandResult | WeftError) -> None:
        """Answer a command that was decided."""
        if isinstance(outcome, WeftError):
            self._commands.add(1, "refused")
            pending.refuse(outcome)
        else:
            self._commands.add(1, "accepted")
            pending.answer(outcome)

    def refuse(self, pending: Pending, error: WeftError) -> None:
        """Refuse a command that could not be decided."""
        self._commands.add(1, "unavailable")
        pending.refuse(error)

    def refuse_unwritten(self, batch: list[Pending], reason: str) -> None:
        for pending in batch:
            self.refuse(pending, Unavailable(f"nothing can be written now: {reason}", reason="journal"))
