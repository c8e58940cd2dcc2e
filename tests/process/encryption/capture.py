"""Records what a listener on the network sees."""

import secrets
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from harness.machines import DEADLINE_S, Machine
from harness.waiting import wait_until


@contextmanager
def captured(machine: Machine) -> Iterator[bytearray]:
    """Every packet at a machine's interface; the result is filled when the block ends."""
    if not shutil.which("tcpdump"):
        pytest.skip("needs tcpdump")
    path, packets, end = machine.home / "capture", bytearray(), secrets.token_hex(8)
    with machine.start("sh", "-c", f"exec tcpdump -i eth0 -U -B 65536 -Z root -w - 2>&1 >{path}") as capture:
        try:
            assert capture.stdout is not None
            assert "listening on" in capture.stdout.readline()
            yield packets
            machine.run("bash", "-c", f"echo {end} >/dev/udp/10.77.0.2/9")
            wait_until(lambda: end.encode() in path.read_bytes()[-(1 << 20) :])
        finally:
            capture.send_signal(signal.SIGINT)
            capture.wait(DEADLINE_S)
    packets += path.read_bytes()
    path.unlink()
