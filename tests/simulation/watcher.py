"""A simulated program that follows the log with the real client.

It is killed and restarted like any program, and continues after the last event it received. It must receive every event
of the log exactly once, which `invariant_watchers_see_the_log` checks.
"""

from collections import deque

import msgspec

from weft.api.client.client import AsyncClient
from weft.api.events import EventInfo
from weft.model.errors import WeftError
from weft.testing.cluster import Cluster
from weft.testing.coordinator_machine import HOSTNAME
from weft.testing.network import SimulatedHttp
from weft.testing.process import Process

_PAUSE_S = 1.0
_TIMEOUT_S = 20.0


class Seen(msgspec.Struct, frozen=True):
    """An event as received from the stream."""

    position: int
    index: int
    last: bool
    sequence: int
    at_ms: int
    cause: str
    kind: str


class Watcher:
    """One reader of the log, over several runs."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.fresh: deque[Seen] = deque()
        self.breaches: list[str] = []
        self.position = 0
        self.count = 0
        self.starts = 0
        self._due = (1, 0)
        self._since = "0"
        self._cluster = cluster
        self._process: Process | None = None

    def start(self) -> None:
        """Start it after the last event that the previous run received."""
        assert self._process is None, "it runs already"
        self.starts += 1
        self._process = self._cluster.program(self.name)
        self._process.spawn(self._watch(self._process), self.name)

    def kill(self) -> None:
        """Kill it like SIGKILL."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()

    async def _watch(self, process: Process) -> None:
        http = SimulatedHttp(self._cluster.network, process, HOSTNAME)
        client = AsyncClient(HOSTNAME, token="", timeout=_TIMEOUT_S, http=http, clock=process.clock, chance=process.rng)
        while True:
            try:
                async for event in client.events(self._since):
                    self._take(event)
            except WeftError as error:
                self._cluster.trace.note(f"{self.name}: {error.code}")
            await process.clock.sleep(_PAUSE_S)

    def _take(self, event: EventInfo) -> None:
        """Record an event, and whether it is the expected one."""
        self._since = f"{event.position}.{event.index}"
        if (event.position, event.index) != self._due:
            self.breaches.append(f"{self.name} was handed {self._since} where {self._due[0]}.{self._due[1]} was due")
        self._due = (event.position + 1, 0) if event.last else (event.position, event.index + 1)
        self.position = event.position if event.last else self.position
        self.count += 1
        self.fresh.append(
            Seen(event.position, event.index, event.last, event.sequence, event.at_ms, event.cause, event.kind)
        )
