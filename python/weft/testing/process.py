"""A simulated process: owns callbacks, a clock and a source of randomness, until it ends or is killed.

A killed process does nothing more. Its connections to the world are cut first and its tasks cancelled afterwards, so
that code in a `finally` block has no effect outside.
"""

import asyncio
import random
from collections.abc import Coroutine
from contextvars import Context, copy_context
from typing import Any

from weft.testing.clock import ProcessClock
from weft.testing.loop import OWNER, SimulatedLoop


class Process:
    """One run of a program on a machine."""

    def __init__(self, loop: SimulatedLoop, name: str, *, seed: str, clock: ProcessClock) -> None:
        self.name = name
        self.clock = clock
        self.rng = random.Random(seed)
        self.alive = True
        self.paused = False
        self.fell_silent = False
        self._loop = loop

    def draw(self, size_bytes: int) -> bytes:
        """Random bytes for this process, by the coordinator's `Random` interface."""
        return self.rng.randbytes(size_bytes)

    @property
    def context(self) -> Context:
        """A new context in which everything belongs to this process."""
        context = copy_context()
        context.run(OWNER.set, self)
        return context

    def spawn[T](self, coro: Coroutine[Any, Any, T], name: str | None = None) -> "asyncio.Task[T]":
        """Start a task of this process."""
        return self._loop.create_task(coro, name=name or self.name, context=self.context)

    def pause(self) -> None:
        """Stop the process like SIGSTOP, until `resume`."""
        self.paused = True

    def resume(self) -> None:
        """Continue the process like SIGCONT."""
        self.paused = False

    def kill(self, *, silently: bool = False) -> None:
        """End the process like SIGKILL, or with `silently` like a power cut: peers do not see its connections end."""
        self.fell_silent = silently
        self.alive = False
        self.paused = False
        for task in self._loop.tasks_of(self):
            task.cancel()
