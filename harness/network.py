"""Creates machines that reach only each other: two on a link, or many on a switch. Needs root."""

import os
import signal
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness.machines import Machine, administer
from harness.processes import Service, environment
from harness.unavailable import Unavailable
from weft.runtime.command_failed import CommandFailed

LENDER, BORROWER = Machine("lender", 1), Machine("borrower", 2)
"""The two ends of `link`."""
SWITCH = Machine("switch", 254)
PORTS_MAX = SWITCH.number - 1
_BURST_S = 0.001
"""What the link lets pass at once: so little that a batch of pages notices the limit."""
_STATIC_ARP_FROM = 16
"""All namespaces share a limit of 1,024 learned ARP entries, which 32 machines would exceed."""


@contextmanager
def link(delay_ms: float = 0.0) -> Iterator[None]:
    """Create `LENDER` and `BORROWER`, with this delay in each direction."""
    with _namespaces(LENDER, BORROWER), ExitStack() as stack:
        if delay_ms:
            command = [sys.executable, "-m", "harness.cable", LENDER.namespace, BORROWER.namespace, str(delay_ms)]
            try:
                stack.enter_context(Service("the cable", command, environment(), "connected")).start()
            except CommandFailed as error:
                raise Unavailable(f"a link with delay: {error.message}") from error
        else:
            LENDER.ip(f"link add eth0 type veth peer name eth0 netns {BORROWER.namespace}")
        _bring_up(LENDER, BORROWER)
        yield


def limit(megabits: int) -> None:
    """Limit the link to this speed in each direction."""
    for machine in (LENDER, BORROWER):
        _shape(machine, "eth0", megabits, max(32_768, int(megabits * 1e6 / 8 * _BURST_S)), "8mb")


@contextmanager
def switch(members: Sequence[Machine], megabits: int = 0) -> Iterator[None]:
    """Create these machines and `SWITCH`. With `megabits`, each port has that speed in each direction."""
    with _namespaces(SWITCH, *members):
        SWITCH.ip("link add eth0 type bridge")
        for one in members:
            peer = f"name eth0 address {_mac(one)} netns {one.namespace}"
            SWITCH.ip(f"link add {_port(one)} type veth peer {peer}", f"link set {_port(one)} master eth0 up")
            if megabits:
                _shape(SWITCH, _port(one), megabits)
                limit_sending(one, megabits)
        _bring_up(SWITCH, *members)
        if len(members) >= _STATIC_ARP_FROM:
            for one in members:
                one.ip(*(f"neighbour add {to.address} lladdr {_mac(to)} dev eth0 nud permanent" for to in members))
        yield


@contextmanager
def machines(folder: Path, *names: str) -> Iterator[list[Machine]]:
    """Machines on a switch, each with a home directory in `folder`. `weft down` runs on each at the end."""
    made = [Machine(name, number, folder / name) for number, name in enumerate(names, start=1)]
    with switch(made):
        for name in names:
            (folder / name).mkdir()
        try:
            yield made
        finally:
            with ThreadPoolExecutor() as threads:
                list(threads.map(lambda machine: machine.try_run("weft", "down", "--force"), made))


def limit_sending(machine: Machine, megabits: int) -> None:
    """Limit what a machine on the switch sends."""
    _shape(machine, "eth0", megabits)


def set_connected(machine: Machine, is_connected: bool, *, is_silent: bool = True) -> None:
    """Change a machine's port at the switch. Unless that `is_silent`, the machine sees its link go down."""
    SWITCH.ip(f"link set {_port(machine)} {'master eth0 up' if is_connected else 'nomaster' if is_silent else 'down'}")


def set_addresses(machine: Machine, *addresses: str) -> None:
    """Give a machine these addresses instead of those it has."""
    for family in ("-4", "-6"):
        machine.run("ip", family, "address", "flush", "dev", "eth0", "scope", "global")
    for address in addresses:
        machine.run("ip", "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))


@contextmanager
def _namespaces(*members: Machine) -> Iterator[None]:
    """Deletes them at the end, and kills the processes that remain in them."""
    with ExitStack() as stack:
        for machine in members:
            administer("ip", "netns", "add", machine.namespace)
            stack.callback(_delete, machine)
        yield


def _delete(machine: Machine) -> None:
    for process in machine.processes():
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
    administer("ip", "netns", "delete", machine.namespace)


def _bring_up(*members: Machine) -> None:
    for machine in members:
        machine.ip(f"address add {machine.address}/24 dev eth0", "link set lo up", "link set eth0 up")


def _shape(machine: Machine, device: str, megabits: int, burst_bytes: int = 128 << 10, queue: str = "2mb") -> None:
    """The default burst passes a whole GSO packet, which saves the CPU time of segmenting it."""
    bucket = ("tbf", "rate", f"{megabits}mbit", "burst", str(burst_bytes), "limit", queue)
    administer("tc", "-n", machine.namespace, "qdisc", "replace", "dev", device, "root", *bucket)


def _port(machine: Machine) -> str:
    return f"port{machine.number}"


def _mac(machine: Machine) -> str:
    return f"02:00:00:00:00:{machine.number:02x}"
