"""Runs a program whose memory the kernel swaps to other machines. Works for every program, and needs root."""

import contextlib
import os
import secrets
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from weft.jobs import program
from weft.jobs.messages import warn
from weft.jobs.process_tree import descendants
from weft.jobs.sizes import Sizes
from weft.jobs.swap.control_group import (
    ControlGroup,
    groups_left,
    new_group,
    task_limit,
)
from weft.jobs.swap.helper_processes import SWAP_FILE, Setting
from weft.jobs.swap.leftovers import FOLDER, remove_leftovers
from weft.jobs.swap.release import SwapRelease
from weft.jobs.swap.swap_keeper import OUTGROWN, READY
from weft.runtime.command_failed import CommandFailed
from weft.runtime.wrapped_program import Ending


def run_by_swap(
    coordinator: str,
    region: str,
    command: Sequence[str],
    sizes: Sizes,
    outage_timeout_s: float = 0.0,
    *,
    waits_for_all: bool = False,
) -> Ending:
    """Run the program and return how it has ended. `region` is the name of its memory on other machines."""
    number = f"{os.getpid()}-{secrets.token_hex(4)}"
    setting = Setting(
        folder=str(FOLDER / number),
        group=str(new_group(f"weft-run-{number}").folder),
        region=region,
        coordinator=coordinator,
        holder=f"{socket.gethostname()}:{os.getpid()}",
        local_bytes=sizes.local_bytes,
        remote_bytes=sizes.remote_bytes,
        replicas=sizes.replicas,
        outage_timeout_s=outage_timeout_s,
    )
    with _kept(setting) as keeping:
        group = ControlGroup(Path(setting.group))
        if (tasks := task_limit(groups_left())) is not None:
            group.limit_tasks(tasks)
        release = SwapRelease(keeping, setting.mount_folder / SWAP_FILE)
        ending = program.run(
            command,
            group.add_this_process,
            place=group.add,
            on_stop=lambda: _interrupt_file_server(keeping),
            release=release.advance,
            waits_for_all=waits_for_all,
        )
    if keeping.returncode in (0, OUTGROWN):
        return ending
    if not release.was_needed:
        warn(f"{command[0]} was killed because its remote memory was lost")
        return ending
    warn(
        f"the processes that outlived {command[0]} were killed because their remote memory was lost; "
        "`weft run --replicas 2` survives the failure of a lender"
    )
    return ending if ending.status != 0 else Ending(128 + signal.SIGBUS)


def _interrupt_file_server(keeper: subprocess.Popen[str]) -> None:
    """Tell it that the program should exit. During an outage, it then stops waiting."""
    for process in descendants(keeper.pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, signal.SIGINT)


@contextlib.contextmanager
def _kept(setting: Setting) -> Iterator[subprocess.Popen[str]]:
    """Keep the memory during the block. Yields the process that does so, whose status tells whether it was lost."""
    process = setting.start("weft.jobs.swap.swap_keeper")
    assert process.stdin is not None, "it is a pipe"
    assert process.stdout is not None, "it is a pipe"
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        answer = process.stdout.readline().strip()
        signal.signal(signal.SIGINT, before)
        if answer != READY:
            raise CommandFailed(answer or "the process that holds the program's memory has exited")
        yield process
    finally:
        with contextlib.suppress(OSError):
            process.stdin.close()
        if process.wait() < 0:
            # It was killed, and could not remove what it had set up.
            remove_leftovers()
