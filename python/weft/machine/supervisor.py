"""Runs this machine's coordinator and node, starts them again when they end, and ends them in order.

The node needs the coordinator to hand its memory to other nodes, so it starts after the coordinator and ends before it.

What if this process is killed? The kernel then sends SIGTERM to both, because each has asked for that signal. What if a
process fails at its first start? Its settings are probably wrong, and trying again would not help, so this process ends
with its last line. Later it is started again after a pause, which grows while it keeps failing. What if it is only
slow? Then all keep running: a node may be waiting for a chain that needs this machine's coordinator.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from weft.model.constants import DATA_LOST_STATUS, MIGRATION_S_MAX
from weft.runtime.child_process import end_with_parent
from weft.runtime.command_failed import CommandFailed
from weft.runtime.restarting import start_background

Write = Callable[[bytes], None]

READY_S: Final = 60.0
"""How long a start is waited for: loading Python, replaying a log, finding the cluster."""
_TAKE_OVER_S: Final = 120.0
"""The same for one that takes over. It has shorter deadlines of its own."""
_STOP_S: Final = 40.0
"""How long a process that is to end may print nothing. A node reports while it migrates its memory."""
_PAUSE_FIRST_S: Final = 1.0
_PAUSE_LONGEST_S: Final = 30.0
_STEADY_S: Final = 60.0
"""A process that ran for this long counts as working, so it restarts after the shortest pause when it next ends."""
_TAIL_BYTES: Final = 4_096


class Part(NamedTuple):
    """A process to run: its name, its module with arguments, and what it prints when it is ready.

    `waiting` are the lines that it prints while it waits for something that is not there yet. With the argument
    `replacing`, a new process takes over from the running one, which then exits. `variables` are defaults for
    its environment, and `overrides` replace what it inherits.
    """

    name: str
    arguments: tuple[str, ...]
    ready: str
    waiting: tuple[str, ...] = ()
    replacing: str | None = None
    python: str = sys.executable
    variables: tuple[tuple[str, str], ...] = ()
    overrides: tuple[tuple[str, str], ...] = ()


class _Child:
    """One run of a part."""

    def __init__(self, part: Part, process: asyncio.subprocess.Process, write: Write) -> None:
        self.part = part
        self.process = process
        self.ready = asyncio.Event()
        self._write = write
        self._tail = b""
        self._printed_bytes = 0
        self._reader = asyncio.create_task(self._read(), name=f"output of {part.name}")

    @property
    def last_line(self) -> str:
        """The last line it printed, without its own name in front."""
        lines = [line for line in self._tail.decode(errors="replace").splitlines() if line.strip()]
        return lines[-1].removeprefix(f"weft {self.part.name}: ") if lines else "it printed nothing"

    async def ended(self) -> int:
        """Wait for its end, and return its exit status."""
        status = await self.process.wait()
        # A process that it started may keep the output open.
        await asyncio.wait({self._reader}, timeout=1)
        self._reader.cancel()
        return status

    def terminate(self) -> None:
        """Send it SIGTERM."""
        with contextlib.suppress(ProcessLookupError):
            self.process.terminate()

    async def end(self) -> int:
        """Ask it to end, and kill it if it does not. Returns its exit status."""
        self.terminate()
        for _ in range(1 + int(MIGRATION_S_MAX / _STOP_S)):
            printed = self._printed_bytes
            with contextlib.suppress(TimeoutError):
                return await asyncio.wait_for(self.ended(), _STOP_S)
            if self._printed_bytes == printed or self.part.replacing is None:
                break
        self._write(f"weft up: {self.part.name} did not exit within {_STOP_S:.0f} s and was killed\n".encode())
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        return await self.ended()

    async def _read(self) -> None:
        assert self.process.stdout is not None
        markers = [one.encode() for one in (self.part.ready, *self.part.waiting)]
        while chunk := await self.process.stdout.read(1 << 16):
            # If nothing reads the pipe any more, the process blocks at its next line of output.
            with contextlib.suppress(OSError):
                self._write(chunk)
            self._printed_bytes += len(chunk)
            self._tail = (self._tail + chunk)[-_TAIL_BYTES:]
            if any(marker in self._tail for marker in markers):
                self.ready.set()


class Supervisor:
    """Runs the parts until `stop` is set."""

    def __init__(self, parts: list[Part], write: Write) -> None:
        self._parts = parts
        self._write = write
        self._children: list[_Child] = []
        self._keepers: dict[str, asyncio.Task[None]] = {}
        self._changing = asyncio.Lock()
        self.has_lost_data = False
        """Whether the node has stopped with the only copy of some data."""

    async def run(self, stop: asyncio.Event, on_ready: Callable[[], None], on_slow: Callable[[str], None]) -> None:
        """Start each part when the one before is ready or slow, then call `on_ready`. Raises CommandFailed."""
        stopped = asyncio.create_task(stop.wait())
        children = self._children
        try:
            for part in self._parts:
                child = await self._start(part)
                children.append(child)
                try:
                    if not await _is_ready(child, stopped, READY_S):
                        return
                except CommandFailed as error:
                    if child.process.returncode is not None:
                        raise
                    on_slow(f"{error.message} (it keeps starting)")
            for child in children:
                if not child.ready.is_set() and child.process.returncode is not None:
                    raise await _start_failure(child)
            on_ready()
            for part in self._parts:
                self._watch(part.name)
            await asyncio.wait({stopped})
        finally:
            stopped.cancel()
            keepers = list(self._keepers.values())
            for keeper in keepers:
                keeper.cancel()
            await asyncio.gather(*keepers, return_exceptions=True)
            async with self._changing:
                while children:
                    self.has_lost_data |= await children[-1].end() == DATA_LOST_STATUS
                    children.pop()

    def force(self) -> None:
        """Pass a second signal on to the part that is being ended."""
        if self._children:
            self._children[-1].terminate()

    async def restart(self, part: Part, stopped: "asyncio.Task[bool]") -> None:
        """Replace the part of the same name by this one, or add it as the first. Raises CommandFailed or OSError."""
        async with self._changing:
            if stopped.done():
                raise CommandFailed("weft is shutting down on this machine")
            if part.name not in self._keepers:
                self._children.insert(0, added := await self._start(part))
                self._watch(part.name)
                await _is_ready(added, stopped)
                return
            index = self._index_of(part.name)
            old = self._children[index]
            if part.replacing is None:
                await self._stop_and_replace(index, part, stopped)
                return
            new = await self._start(part, part.replacing)
            try:
                if not await _is_ready(new, stopped, _TAKE_OVER_S):
                    raise CommandFailed("weft is shutting down on this machine")
            except CommandFailed as error:
                if old.process.returncode is None:
                    await new.end()
                if old.process.returncode is None:
                    raise CommandFailed(f"{error.message} (the previous {part.name} continues)") from error
                self._children[index] = new  # If it still runs, it has the memory.
                raise
            self._children[index] = new

    async def remove(self, name: str) -> None:
        """End a part, if there is one of this name, and do not start it again."""
        async with self._changing:
            if (keeper := self._keepers.pop(name, None)) is not None:
                keeper.cancel()
                await self._children.pop(self._index_of(name)).end()

    def is_running(self, name: str) -> bool:
        """Whether the part of this name has a process that became ready."""
        return any(
            one.part.name == name and one.ready.is_set() and one.process.returncode is None for one in self._children
        )

    async def _stop_and_replace(self, index: int, part: Part, stopped: "asyncio.Task[bool]") -> None:
        """For a part that cannot run twice. If the new process exits, the previous version is started again."""
        old = self._children[index]
        await old.end()
        new = self._children[index] = await self._start(part)
        try:
            await _is_ready(new, stopped)
        except CommandFailed as error:
            if new.process.returncode is None or part == old.part:
                raise
            self._children[index] = await self._start(old.part)
            try:
                await _is_ready(self._children[index], stopped)
            except CommandFailed as again:
                raise CommandFailed(f"{error.message}; with the previous version, {again.message}") from again
            raise CommandFailed(f"{error.message} (the previous {part.name} was started again)") from error

    def _index_of(self, name: str) -> int:
        return [child.part.name for child in self._children].index(name)

    def _watch(self, name: str) -> None:
        self._keepers[name] = start_background(f"watching the {name}", partial(self._keep, name), self._report)

    def _report(self, what: str, error: Exception) -> None:
        with contextlib.suppress(OSError):
            self._write(f"weft up: {what}: {error!r}\n".encode())

    async def _start(self, part: Part, *more: str) -> _Child:
        process = await asyncio.create_subprocess_exec(
            part.python,
            *("-P", "-u", "-m", *part.arguments, *more),
            env={**dict(part.variables), **os.environ, **dict(part.overrides)},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            # Ctrl-C reaches this process alone, which then ends the others in order.
            start_new_session=True,
            preexec_fn=partial(end_with_parent, signal.SIGTERM, os.getpid()),
        )
        return _Child(part, process, self._write)

    async def _keep(self, name: str) -> None:
        """Start a part again whenever it ends."""
        clock, children = asyncio.get_running_loop().time, self._children
        pause_s, began_s = _PAUSE_FIRST_S, clock()
        while True:
            child = children[self._index_of(name)]
            status = await child.ended()
            async with self._changing:
                if child not in children:
                    continue
            pause_s = _PAUSE_FIRST_S if clock() - began_s > _STEADY_S else pause_s
            self._write(f"weft up: {name} exited with status {status}; restarting in {pause_s:g} s\n".encode())
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _PAUSE_LONGEST_S)
            began_s = clock()
            try:
                async with self._changing:
                    if child in children:
                        children[self._index_of(name)] = await self._start(child.part)
            except OSError as error:
                # The machine may be out of memory or processes just now. The next round tries again.
                self._write(f"weft up: {name} could not be started: {error.strerror}\n".encode())


async def _is_ready(child: _Child, stopped: "asyncio.Task[bool]", ready_s: float = READY_S) -> bool:
    """Wait until a part is ready. Returns False if all should stop instead. Raises CommandFailed."""
    ready, ended = asyncio.create_task(child.ready.wait()), asyncio.create_task(child.process.wait())
    try:
        await asyncio.wait({ready, ended, stopped}, timeout=ready_s, return_when=asyncio.FIRST_COMPLETED)
        if stopped.done() or ready.done():
            return not stopped.done()
        if ended.done():
            raise await _start_failure(child)
        raise CommandFailed(f"the {child.part.name} is not ready after {ready_s:.0f} s; last output: {child.last_line}")
    finally:
        ready.cancel()
        ended.cancel()


async def _start_failure(child: _Child) -> CommandFailed:
    """The error for a part that has exited before it was ready."""
    await child.ended()
    return CommandFailed(f"the {child.part.name} failed to start: {child.last_line}")
