"""The process that `weft up` leaves running: it supervises the coordinator and the node, and serves restarts."""

import asyncio
import contextlib
import json
import os
import socket
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec import structs

from weft import config
from weft.config.chain import is_member
from weft.config.used_journals import last_used_shared_journal
from weft.machine.background import RunningLog
from weft.machine.discovery import announce, watch_for_copies
from weft.machine.joining import (
    has_own_log,
)
from weft.machine.lock import RunningLock
from weft.machine.restarting import serve_restarts
from weft.machine.supervisor import Part, Supervisor
from weft.model.constants import DATA_LOST_STATUS
from weft.model.errors import WeftError
from weft.runtime.command_failed import CommandFailed
from weft.runtime.oom_score import HELPER_SCORE, offer_to_be_killed
from weft.runtime.output import ignore_output_errors
from weft.runtime.private_process import create_only_private_files, forbid_core_dumps
from weft.runtime.restarting import start_background
from weft.runtime.stop_signals import handle_stop_signals

_JOURNAL_WAIT_S = "600"
"""After that the coordinator exits, and is started again."""


class Starter:
    """The `weft up` that started this process in the background and waits until it is ready, if there is one."""

    def __init__(self, descriptor: int | None, on_told: Callable[[], None] = lambda: None) -> None:
        self._on_told = on_told
        self._descriptor = descriptor
        self.is_there = descriptor is not None

    @property
    def is_waiting(self) -> bool:
        """Whether it has not been told yet how the start went."""
        return self._descriptor is not None

    def notify(self, notice: str) -> None:
        """Have it print a notice, and continue to wait."""
        if self._descriptor is not None:
            with contextlib.suppress(OSError):
                os.write(self._descriptor, json.dumps([notice]).encode() + b"\n")

    def tell(self, reason: str | None) -> None:
        """Tell it why the start failed, or that it did not."""
        self._on_told()
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with contextlib.suppress(OSError):
                os.write(descriptor, json.dumps(reason).encode() + b"\n")
                os.close(descriptor)


def run_daemon(directory: Path, settings: config.MachineSettings, starter: Starter) -> None:
    """Run until a signal ends this process. A failed start is reported to the `weft up` that waits for it."""
    ignore_output_errors()
    offer_to_be_killed(HELPER_SCORE)
    forbid_core_dumps()
    create_only_private_files()
    try:
        if asyncio.run(_run(directory, settings, starter)):
            sys.exit(DATA_LOST_STATUS)
    except (CommandFailed, WeftError) as error:
        if not starter.is_waiting:
            raise
        starter.tell(error.message)


async def _run(directory: Path, settings: config.MachineSettings, starter: Starter) -> bool:
    """Run the processes until a signal ends them, and return whether data was lost. Raises CommandFailed."""
    stop = asyncio.Event()
    handle_stop_signals(stop.set, lambda: supervisor.force())
    # It keeps this name when it is started again, even if the machine has another hostname by then.
    node = config.node_name(os.environ, settings.name)
    lock = RunningLock(directory, node)
    write = RunningLog(directory).write if starter.is_there else _write_out

    background = set["asyncio.Task[None]"]()

    def tell(line: str) -> None:
        write(line.encode() + b"\n")

    def report(what: str, error: Exception) -> None:
        tell(f"weft up: {what}: {error!r}")

    def current() -> config.MachineSettings:
        """A machine can become a member of a chain while it runs."""
        return (is_member(os.environ, directory) and config.read_machine(directory)) or settings

    def parts_for(lend: str | None) -> list[Part]:
        return _parts(directory, structs.replace(current(), lend=lend), node)

    def on_slow(notice: str) -> None:
        tell(f"weft up: {notice}")
        starter.notify(notice)

    def on_ready() -> None:
        restarts = partial(serve_restarts, supervisor, directory, parts_for, stop)
        background.add(start_background("serving restarts", restarts, report))
        if settings.coordinator is None and config.is_discovery_on(os.environ):
            background.add(start_background("announcing the cluster", lambda: announce(node, settings, tell), report))
            if has_own_log(directory):
                background.add(start_background("looking for copies", lambda: watch_for_copies(tell), report))
        _notify_service_manager()
        starter.tell(None)

    try:
        supervisor = Supervisor(parts_for(settings.lend), write)
        await supervisor.run(stop, on_ready, on_slow)
        return supervisor.has_lost_data
    finally:
        for task in background:
            task.cancel()
        await asyncio.gather(*background, return_exceptions=True)
        lock.release()


def _parts(directory: Path, settings: config.MachineSettings, name: str) -> list[Part]:
    """The processes of this machine: the coordinator, unless another machine has it, and the node."""
    parts = []
    node = ["weft.agent", "--remembered", "--lend", settings.lend or "auto"]
    if name:
        node += ["--name", name]
    if settings.coordinator is None:
        if config.find_secret(os.environ) is None:
            config.create_secret(directory)
        # For the programs of this machine and for others: requests need a token, and memory the secret.
        everywhere = config.every_address()
        coordinator = ("weft.coordinator", "--host", everywhere, "--port", str(settings.port))
        # At a first start, an unreachable journal is more likely a typo than a server that is late.
        variables = (("WEFT_JOURNAL_WAIT_SECS", _JOURNAL_WAIT_S),) if last_used_shared_journal(directory) else ()
        parts.append(
            Part(
                "coordinator",
                coordinator,
                "weft coordinator listening on ",
                ("waiting for the journal",),
                variables=variables,
            )
        )
        node += ["--listen", everywhere]
    if settings.host is not None:
        node += ["--host", settings.host]
    # A machine that starts before the coordinator's does waits for it.
    waiting = ("trying again until it answers", "; it stays out until ")
    return [*parts, Part("node", tuple(node), " lending ", waiting, "--replace")]


def _notify_service_manager() -> None:
    """Tell systemd that this service is ready (sd_notify(3)), if systemd started it."""
    if address := os.environ.get("NOTIFY_SOCKET", ""):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifying:
            notifying.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)


def _write_out(chunk: bytes) -> None:
    sys.stdout.buffer.write(chunk)
    sys.stdout.flush()
