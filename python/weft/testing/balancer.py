"""A load balancer for several simulated coordinators. It sends all requests to one that reports that it is ready.

It checks them once a second, so for a while it may use one that has ended or is no longer the writer.
"""

from collections.abc import Sequence
from typing import Final

from weft.testing.coordinator_machine import HOSTNAME, Host
from weft.testing.loop import SimulatedLoop

_CHECK_S: Final = 1.0


class Balancer:
    """Keeps its choice as long as that coordinator is ready."""

    def __init__(self, hosts: Sequence[Host], loop: SimulatedLoop) -> None:
        self._hosts = hosts
        self._loop = loop
        self._chosen = hosts[0]
        self._due_s = 0.0

    def route(self, target: str) -> str:
        """The coordinator that currently receives the requests for an address."""
        if target != HOSTNAME:
            return target
        if self._loop.time() >= self._due_s:
            self._due_s = self._loop.time() + _CHECK_S
            ready = [host for host in self._hosts if _is_ready(host)]
            if ready and self._chosen not in ready:
                self._chosen = ready[0]
        return self._chosen.hostname


def _is_ready(host: Host) -> bool:
    """The result of GET /ready for the writer; a paused coordinator does not answer."""
    coordinator, process = host.coordinator, host.process
    if coordinator is None or process is None or process.paused or not host.is_serving:
        return False
    return coordinator.writer.is_writing
