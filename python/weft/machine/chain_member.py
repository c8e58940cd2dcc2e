"""`weft up` on a member of a chain. If Weft runs already, only its coordinator changes, so lent memory is kept."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weft import config
from weft.config.chain import VARIABLE, check_rules, find_chain, host_and_port, stored_chain
from weft.config.chain_membership import enter_chain
from weft.ledger.cometbft.program import find_program
from weft.machine.joining import Flags
from weft.machine.restarting import request_coordinator
from weft.runtime.command_failed import CommandFailed

_OFFLINE_S: Final = 600.0
"""Founding replays a journal."""


def become_member(directory: Path, flags: Flags, pid: int | None, *, restarts: bool = False) -> None:
    """If there is a chain, make this machine its member. `pid` is the running `weft up`. Raises `CommandFailed`."""
    if flags.invitation is not None or (chain := find_chain(os.environ, directory)) is None:
        return
    check_rules(chain)
    _, port = host_and_port(enter_chain(chain, os.environ, directory))
    if flags.port not in (None, port):
        raise CommandFailed(f"the chain file gives this member port {port}; omit --port")
    if chain != stored_chain(directory):
        find_program(directory)
        run_offline(directory, pid, "--join-chain")
    os.environ.pop(VARIABLE, None)  # The data directory has a copy now, and the file may be deleted.
    settings = config.read_machine(directory) or config.MachineSettings()
    config.store_machine(directory, replace(settings, coordinator=None, port=port))
    if pid is None:
        return
    try:
        request_coordinator(pid, "start")
    except CommandFailed:
        # A restart also starts the coordinator, and does not need the running process to know the chain's rules.
        if not restarts:
            raise


def run_offline(directory: Path, pid: int | None, *arguments: str) -> str:
    """Stop the coordinator, and run its program with these arguments. If that fails, start the coordinator again."""
    if pid is not None:
        request_coordinator(pid, "stop")
    try:
        command = (sys.executable, "-P", "-m", "weft.coordinator", *arguments)
        done = subprocess.run(command, capture_output=True, text=True, timeout=_OFFLINE_S, check=False)  # noqa: S603
        if done.returncode:
            raise CommandFailed(done.stderr.strip().rpartition("\n")[2].removeprefix("weft coordinator: "))
    except BaseException:
        if pid is not None and (config.read_machine(directory) or config.MachineSettings()).coordinator is None:
            with suppress(CommandFailed):
                request_coordinator(pid, "start")
        raise
    return done.stdout
