"""`weft up --restart` and `weft up --lend SIZE`: asks the running `weft up` to replace its processes.

That process does the work and stores the new size, so an interrupted command leaves nothing half done. The node comes
first. If the new version cannot start, the old node continues, and the coordinator is not touched. A coordinator
that is down comes before it, because a new node cannot take over without one.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct, structs

from weft import config
from weft.config.chain import stored_chain
from weft.machine.required_variables import is_same_journal, variables_of
from weft.machine.supervisor import Part, Supervisor
from weft.model.errors import WeftError
from weft.runtime.child_process import start_ticks
from weft.runtime.command_failed import CommandFailed
from weft.runtime.local_channel import LocalChannel, accept_own_user, listen_locally

_MESSAGE_S: Final = 5.0
_CHECK_S: Final = 60.0
_RESTART_S: Final = 240.0
"""Longer than the supervisor's deadlines for both processes."""


class _Request(Struct, frozen=True):
    """The new processes run in `python`. Without `everything`, only the node is replaced.

    With `coordinator`, only that is stopped, or started with this `path` for its CometBFT.
    With `everything`, the coordinator gets `journal`, if that is its journal with another login.
    """

    python: str
    lend: str | None
    everything: bool
    coordinator: Literal["start", "stop"] | None = None
    path: str = ""
    journal: str = ""


class _Reply(Struct, frozen=True):
    """The commands of 0.5.0 test `knows_chains`."""

    failure: str | None = None
    knows_chains: bool = True


def check_coordinator(pid: int) -> None:
    """Raise CommandFailed if this Python cannot run the coordinator of the `weft up` with this process id.

    The command checks it, so that nothing is stopped for a restart that must fail.
    """
    with suppress(OSError, subprocess.TimeoutExpired):
        check = (sys.executable, "-P", "-m", "weft.coordinator.preflight")
        env, journal = variables_of(pid), config.text_of(os.environ, "WEFT_JOURNAL")
        if is_same_journal(journal, config.text_of(env, "WEFT_JOURNAL")):
            env |= {"WEFT_JOURNAL": journal}
        done = subprocess.run(  # noqa: S603 - this Python
            check, env=env, capture_output=True, text=True, timeout=_CHECK_S, check=False
        )
        if done.returncode:
            reason = (done.stdout or done.stderr).strip().rpartition("\n")[2]
            raise CommandFailed(f"this installation cannot run the coordinator: {reason}. Nothing was restarted")


def request_restart(pid: int, lend: str | None, *, everything: bool) -> None:
    """Have the `weft up` with this process id restart its node, or `everything`. Raises CommandFailed."""
    _request(pid, _Request(sys.executable, lend, everything, journal=config.text_of(os.environ, "WEFT_JOURNAL")))


def request_coordinator(pid: int, action: Literal["start", "stop"]) -> None:
    """Have that process stop its coordinator, or start one unless it runs. Raises CommandFailed."""
    _request(pid, _Request(sys.executable, None, False, action, os.pathsep.join(os.get_exec_path())))


def _request(pid: int, request: _Request) -> None:
    try:
        with LocalChannel.connect(_socket_name(pid)) as channel:
            if channel.peer_process != pid:
                raise ConnectionRefusedError("another process has its socket")
            channel.send(request, _MESSAGE_S)
            failure = channel.receive(_Reply, _RESTART_S).failure
    except OSError as error:
        failure = f"process {pid} did not report the result ({error}); run this as its user, and check `weft status`"
    if failure is not None:
        raise CommandFailed(failure)


async def serve_restarts(
    supervisor: Supervisor,
    directory: Path,
    parts_for: Callable[[str | None], list[Part]],
    stop: asyncio.Event,
) -> None:
    """Carry out one request after the other, until cancelled. `parts_for` takes the size to lend."""

    async def restart(request: _Request) -> None:
        settings = config.read_machine(directory) or config.MachineSettings()
        *others, node = (part._replace(python=request.python) for part in parts_for(request.lend or settings.lend))
        if request.coordinator is not None:
            await change_coordinator(request, others)
            return
        has_login = is_same_journal(request.journal, config.text_of(os.environ, "WEFT_JOURNAL"))
        login = (("WEFT_JOURNAL", request.journal),) if has_login else ()
        others = [part._replace(overrides=login) for part in others if request.everything]
        down = [part for part in others if not supervisor.is_running(part.name)]
        for part in (*down, node):
            await replace(part)
        if request.lend is not None:
            config.store_machine(directory, structs.replace(settings, lend=request.lend))
        for part in others:
            if part not in down:
                await replace(part)

    async def replace(part: Part) -> None:
        await supervisor.restart(part, stopped)
        os.environ.update(part.overrides)  # Only now, so that a wrong login is undone.

    async def change_coordinator(request: _Request, parts: list[Part]) -> None:
        if request.coordinator == "stop":
            await supervisor.remove("coordinator")
        elif parts and not supervisor.is_running("coordinator"):
            if stored_chain(directory) is not None:
                os.environ.pop("WEFT_JOURNAL", None)
                os.environ.update(PATH=request.path)
            await supervisor.restart(parts[0], stopped)

    listener, stopped = listen_locally(_socket_name(os.getpid())), asyncio.create_task(stop.wait())
    try:
        while True:
            with await accept_own_user(listener) as channel, suppress(OSError):
                try:
                    await restart(await asyncio.to_thread(channel.receive, _Request, _MESSAGE_S))
                except (CommandFailed, WeftError, OSError) as error:
                    channel.send(_Reply(str(error)), _MESSAGE_S)
                else:
                    channel.send(_Reply(), _MESSAGE_S)
    finally:
        listener.close()
        stopped.cancel()


def _socket_name(pid: int) -> str:
    """Containers may share a network namespace and their process ids, but not the time at which those started."""
    return f"weft-up-{pid}-{start_ticks(pid)}"
