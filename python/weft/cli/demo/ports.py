"""Reserves ports for a demo's nodes, so that no other demo on this machine takes them.

A killed node returns at its old port, which is free in between. So demos and tests that run at the same time divide a
port range into blocks. A demo reserves a block by binding a socket name, which the kernel frees when the process ends.

The range is below the ports that Linux gives to outgoing connections. Such a port cannot be listened on for a minute
after its connection has ended, so on a busy machine hardly a block of them is free.
"""

import contextlib
import socket
from typing import Final

from weft.cli.doctor.network import is_free
from weft.runtime.command_failed import CommandFailed

BLOCK_PORTS: Final = 10
"""Ports in a block; no demo has as many nodes."""
_LOWEST: Final = 30_000
_HIGHEST: Final = 32_699


class PortBlock:
    """The last free block of a port range, held until `close` or the end of the process.

    Raises CommandFailed when every block is taken.
    """

    def __init__(self, lowest: int = _LOWEST, highest: int = _HIGHEST) -> None:
        for first in reversed(range(lowest, highest + 2 - BLOCK_PORTS, BLOCK_PORTS)):
            held = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            with contextlib.suppress(OSError):
                # An abstract name belongs to the network namespace, like ports, and leaves no file.
                held.bind(f"\0weft-demo-ports-{first}")
                if all(map(is_free, range(first, first + BLOCK_PORTS))):
                    self._held, self.first, self.last = held, first, first + BLOCK_PORTS - 1
                    return
            held.close()
        raise CommandFailed(f"other demos and nodes use the ports from {lowest} to {highest}; stop one and try again")

    def flags(self, port: int | None = None) -> tuple[str, ...]:
        """The flags that restrict a node to the block, or to one port."""
        first, last = (self.first, self.last) if port is None else (port, port)
        return ("--port-first", str(first), "--port-last", str(last))

    def close(self) -> None:
        """Free the block. Closing twice is harmless."""
        self._held.close()
