"""Ports on loopback. This module needs only the standard library, so that other environments can import it."""

import os
import socket
from contextlib import suppress

PORTS = range(10_000, 20_000)
_BLOCK_PORTS = 20
"""So many are reserved with one descriptor. A long test run takes hundreds of ports."""
_unused_by_process: dict[int, list[int]] = {}


def free_port() -> int:
    """Returns a port that no other caller gets, in any process, until this one ends.

    It is below the range that the kernel uses for outgoing connections, so a server can be started on it later, and
    repeatedly.
    """
    unused = _unused_by_process.setdefault(os.getpid(), [])
    while True:
        try:
            port = unused.pop()
        except IndexError:
            unused.extend(_reserve_block())
            continue
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port


def _reserve_block() -> range:
    for first in PORTS[::_BLOCK_PORTS][os.getpid() % 450 :]:
        # An abstract name belongs to the network namespace, like ports, and leaves no file.
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as held:
            held.bind(f"\0weft-tests-ports-{first}")
            # The name stays bound until this process ends.
            held.detach()
            return range(first, first + _BLOCK_PORTS)
    raise OSError(f"no port from {PORTS[0]} to {PORTS[-1]} is free")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
