"""Two machines on a link, or many on a switch: network namespaces, with a token bucket at each end of a link."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness.unavailable import Unavailable

_NAMESPACE = f"weft-link-{os.getpid()}"
LENDER, BORROWER = f"{_NAMESPACE}-lender", f"{_NAMESPACE}-borrower"
LENDER_ADDRESS, _BORROWER_ADDRESS = "10.79.0.1", "10.79.0.2"
SWITCH, SWITCH_ADDRESS = f"{_NAMESPACE}-switch", "10.79.0.254"
PORTS_MAX = 253
_BURST_S = 0.001
"""What the link lets pass at once: so little that a batch of pages notices the limit."""


@contextmanager
def link(delay_ms: float = 0.0) -> Iterator[None]:
    """Makes both machines. They reach only each other, with this delay in each direction."""
    with ExitStack() as stack:
        stack.enter_context(_namespaces(LENDER, BORROWER))
        if delay_ms:
            stack.enter_context(_cable(delay_ms))
        else:
            _run("ip", "-n", LENDER, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", BORROWER)
        for namespace, address in ((LENDER, LENDER_ADDRESS), (BORROWER, _BORROWER_ADDRESS)):
            _run("ip", "-n", namespace, "address", "add", f"{address}/24", "dev", "eth0")
            for device in ("lo", "eth0"):
                _run("ip", "-n", namespace, "link", "set", device, "up")
        yield


@contextmanager
def switch(count: int, megabits: int) -> Iterator[dict[str, str]]:
    """Makes machines that reach only each other and `SWITCH`. Yields their namespaces by address."""
    machines = {f"10.79.0.{number}": f"{_NAMESPACE}-{number}" for number in range(1, count + 1)}
    macs = {address: f"02:00:00:00:00:{number:02x}" for number, address in enumerate(machines)}
    # The burst passes a whole GSO packet, which saves the CPU time of segmenting it.
    bucket = ("root", "tbf", "rate", f"{megabits}mbit", "burst", "128kb", "limit", "2mb")
    with _namespaces(SWITCH, *machines.values()):
        _ip(SWITCH, "link add br0 up type bridge", f"address add {SWITCH_ADDRESS}/24 dev br0", "link set lo up")
        for number, (address, namespace) in enumerate(machines.items()):
            port, peer = f"port{number}", f"name eth0 address {macs[address]} netns {namespace}"
            _ip(SWITCH, f"link add {port} type veth peer {peer}", f"link set {port} master br0 up")
            _ip(namespace, f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up")
            # All namespaces share a limit of 1,024 learned ARP entries, which 32 machines would exceed.
            _ip(namespace, *(f"neighbour add {to} lladdr {mac} dev eth0 nud permanent" for to, mac in macs.items()))
            for end, device in ((SWITCH, port), (namespace, "eth0")):
                _run("tc", "-n", end, "qdisc", "add", "dev", device, *bucket)
        yield machines


@contextmanager
def _cable(delay_ms: float) -> Iterator[None]:
    command = [sys.executable, "-m", "harness.cable", LENDER, BORROWER, str(delay_ms)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        if not process.stdout.readline():
            raise Unavailable(f"a link with delay: {process.stderr.read().strip().rpartition(chr(10))[2]}")
        yield


@contextmanager
def _namespaces(*namespaces: str) -> Iterator[None]:
    """Deletes them at the end, and kills the processes that remain in them."""
    try:
        for namespace in namespaces:
            _run("ip", "netns", "add", namespace)
        yield
    finally:
        for namespace in namespaces:
            with suppress(Unavailable):
                for pid in _run("ip", "netns", "pids", namespace).split():
                    with suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)
                _run("ip", "netns", "delete", namespace)


def limit(megabits: int) -> None:
    """Limits the link to this speed in each direction."""
    burst = max(32_768, int(megabits * 1e6 / 8 * _BURST_S))
    for namespace in (LENDER, BORROWER):
        limits = ("rate", f"{megabits}mbit", "burst", str(burst), "limit", "8mb")
        _run("tc", "-n", namespace, "qdisc", "replace", "dev", "eth0", "root", "tbf", *limits)


def on(namespace: str, *command: str) -> list[str]:
    """The command that runs this one on one of the machines."""
    return ["ip", "netns", "exec", namespace, *command]


def sent_bytes(namespace: str) -> int:
    """How many bytes a machine has sent over the link."""
    command = on(namespace, "cat", "/sys/class/net/eth0/statistics/tx_bytes")
    return int(subprocess.run(command, capture_output=True, check=True).stdout)


def _ip(namespace: str, *commands: str) -> None:
    _run("ip", "-n", namespace, "-batch", "-", lines="".join(f"{command}\n" for command in commands))


def _run(*command: str, lines: str = "") -> str:
    if os.geteuid() != 0:
        raise Unavailable("it needs root for network namespaces")
    try:
        return subprocess.run(command, input=lines, capture_output=True, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise Unavailable(f"{' '.join(command)}: {getattr(error, 'stderr', '') or error}") from error


def is_disk_limit_possible() -> bool:
    """Whether reads from a disk can be limited here."""
    return Path("/sys/fs/cgroup/blkio/blkio.throttle.read_bps_device").exists()
