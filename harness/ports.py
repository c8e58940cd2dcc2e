"""Ports on loopback. This module needs only the standard library, so that other environments can import it."""

import os
import socket

PORTS = range(10_000, 20_000)


def free_port() -> int:
    """Returns a port that no other caller gets, in any process, until this one ends.

    It is below the range that the kernel uses for outgoing connections, so a server can be started on it later, and
    repeatedly.
    """
    for port in PORTS[os.getpid() % 9_000 :]:
        # An abstract name belongs to the network namespace, like ports, and leaves no file.
        held = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            held.bind(f"\0weft-tests-port-{port}")
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            held.close()
            continue
        # The name stays bound until this process ends.
        held.detach()
        return port
    raise OSError(f"no port from {PORTS[0]} to {PORTS[-1]} is free")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
