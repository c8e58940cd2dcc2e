"""The simulated machine of a coordinator, with a disk that outlives the process, and a supervisor that restarts it.

It runs the real `Coordinator`, set up like in `weft.coordinator.__main__`, with simulated ports.
"""

import asyncio
import io
import json
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

from weft.coordinator.app import Coordinator
from weft.coordinator.chain.backend import ChainPorts
from weft.coordinator.committee.receipt_signing import CommitteePorts
from weft.coordinator.committee.vault import MemoryVault
from weft.coordinator.limits import Limits
from weft.ledger.availability.archive import Archive
from weft.ledger.core.state import State
from weft.ledger.journal import Journal, MemoryJournal
from weft.ledger.journal.batch_verification import StoredBatch
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.errors import WeftError
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.telemetry import Log
from weft.testing.clock import ProcessClock
from weft.testing.coordinators import make_coordinator
from weft.testing.disk import Disk, DiskJournal, SimulatedJournal
from weft.testing.journal_server import JournalServer, SharedDiskJournal
from weft.testing.layers import POLICY, LayerMachines
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network, SimulatedAnyHttp
from weft.testing.process import Process

HOSTNAME: Final = "coordinator"
"""The machine's name in the network."""
REMARKS: Final = ("availability changed", "reconciled", "term begun", "an append failed")
"""Log messages that are counted, because a run without any of them proves little."""
SECRET: Final = b"the secret of a simulated cluster"


class Host:
    """A coordinator's machine. `on_memory` keeps the journal in memory that, unlike a process's, survives a crash.

    `attend` is called with every coordinator that starts here, before it reads its log. With a `server`, the journal is
    on that server and shared with other hosts. With `layer_machines`, the log also goes to availability layers.
    `directory` is the part of this machine's disk with the cursors, the archive and the snapshots. `peers` are the
    other hosts of a committee that signs receipts.
    """

    def __init__(
        self,
        loop: SimulatedLoop,
        network: Network,
        note: Callable[[str], None],
        *,
        seed: str,
        on_memory: bool = False,
        limits: Limits | None = None,
        cloud: bool = False,
        hostname: str = HOSTNAME,
        server: JournalServer | None = None,
        layer_machines: LayerMachines | None = None,
        directory: Path | None = None,
        peers: Sequence[str] = (),
    ) -> None:
        self.cloud = cloud
        self.hostname = hostname
        self.attend: Callable[[Coordinator], None] = lambda _coordinator: None
        self.disk = Disk(random.Random(f"{seed} disk"))
        self.clock = ProcessClock(loop, started_s=1_000.0)
        self.process: Process | None = None
        self.coordinator: Coordinator | None = None
        self.errors: list[str] = []
        self.remarks: Counter[str] = Counter()
        self.lives = 0
        self.wanted = False
        self._loop, self._network, self._note, self._seed = loop, network, note, seed
        self._memory = MemoryJournal() if on_memory else None
        self._server, self._layer_machines, self._directory = server, layer_machines, directory
        self._archives: list[Archive] = []
        self._journal: Journal | None = None
        self._limits = limits or Limits()
        self.peers = tuple(peers)
        self.vault = MemoryVault()
        """The part of the disk with the committee's secrets. Every write is synced, as in the real one."""
        self._ready = False
        self.open_chain: Callable[[Process, Log], Awaitable[ChainPorts]] | None = None
        """Makes this a member of a chain."""

    @property
    def is_serving(self) -> bool:
        """Whether the coordinator accepts requests."""
        return self._ready and self.process is not None and self.process.alive

    @property
    def state(self) -> State | None:
        """The coordinator's state, while it runs."""
        return self.coordinator.writer.state if self.coordinator is not None and self.is_serving else None

    def rows(self) -> list[StoredBatch]:
        """The synced batches, in whichever journal."""
        if self._memory is not None:
            return self._memory._rows
        if self._server is not None:
            return self._server.rows()
        return self.disk.rows[: self.disk.synced_count]

    def start(self) -> None:
        """Start the coordinator, and restart it whenever it ends by itself, until it is killed or stopped."""
        assert self.process is None, "it runs already"
        self.wanted = True
        self._begin()

    def kill(self, *, silently: bool = False) -> None:
        """End it like SIGKILL; with `silently` like a power cut, which loses unsynced data."""
        self.wanted = False
        coordinator, process = self.coordinator, self.process
        self.process = self.coordinator = None
        self._ready = False
        if process is None:
            return
        if isinstance(self._journal, SimulatedJournal):
            self._journal.sever()
        self._close_files(coordinator)
        self._network.stop_serving(self.hostname)
        process.kill(silently=silently)
        lost = self.disk.crash() if silently else 0
        # After a SIGKILL the kernel still writes what is in its cache.
        self.disk.synced_count = len(self.disk.rows)
        self._note(f"{self.hostname} killed, {lost} batches lost")

    def _close_files(self, coordinator: Coordinator | None) -> None:
        """Close the files of a killed process, so that it no longer changes the disk."""
        if coordinator is not None and coordinator.availability is not None:
            coordinator.availability.notes.close_files()
        for archive in self._archives:
            archive._index.close()
        self._archives.clear()

    def stop(self) -> None:
        """End it like SIGTERM: running requests finish, then the journal is closed."""
        self.wanted = False
        process, coordinator = self.process, self.coordinator
        if process is None or coordinator is None or not self._ready:
            self.kill()
            return
        self._ready = False
        self._network.stop_serving(self.hostname)
        process.spawn(self._stop(process, coordinator), "stop")

    async def _stop(self, process: Process, coordinator: Coordinator) -> None:
        coordinator.drain()
        await asyncio.sleep(0.05)
        if self._memory is None:
            await coordinator.stop()
        self._note(f"{self.hostname} stopped")
        if self.process is process:
            self._archives.clear()
            self.process = self.coordinator = None
        # Ends the remaining tasks of the process; this task is the last one.
        self._loop.call_later(0.0, process.kill)

    def _begin(self) -> None:
        self.lives += 1
        process = Process(
            self._loop, self.hostname, seed=f"{self._seed} {self.hostname} {self.lives}", clock=self.clock
        )
        self.process = process
        if self.open_chain is not None:
            process.spawn(self._live_as_member(process, self.open_chain), self.hostname)
            return
        self.coordinator = process.context.run(self._compose, process)
        self.attend(self.coordinator)
        process.spawn(self._live(process, self.coordinator), self.hostname)

    async def _live_as_member(
        self, process: Process, open_chain: Callable[[Process, Log], Awaitable[ChainPorts]]
    ) -> None:
        self.coordinator = coordinator = self._compose(process, await open_chain(process, self._log()))
        self.attend(coordinator)
        await self._live(process, coordinator)

    def _log(self) -> Log:
        return Log(_LogStream(self.errors, self.remarks), self.clock.now_ms)

    def _compose(self, process: Process, chain: ChainPorts | None = None) -> Coordinator:
        shared = SharedDiskJournal(self._server, process) if self._server is not None else None
        journal: Journal = shared or self._memory or DiskJournal(self.disk)
        self._journal = journal
        more: dict[str, Any] = {}
        if self._directory is not None:
            self._directory.mkdir(parents=True, exist_ok=True)
            key = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
            more |= {"snapshots": SnapshotFolder(self._directory / "snapshots", key), "directory": self._directory}
            if self._layer_machines is not None:
                more |= {"layers": self._layer_machines.open(process, self._directory), "availability": POLICY}
                self._archives, self._layer_machines.archives = self._layer_machines.archives, []
        if chain is not None:
            journal = chain.cached.journal
            more |= {"chain": chain, "snapshots": chain.cache.snapshots, "machine_key": chain.key.public.hex()}
        if self.peers:
            http = SimulatedAnyHttp(self._network, process)
            more["committee"] = CommitteePorts([f"http://{peer}" for peer in self.peers], http, self.vault)
        return make_coordinator(
            journal,
            self.clock,
            process,
            self._log(),
            secret=SECRET,
            name=f"{self.hostname}-{self.lives}",
            limits=self._limits,
            home=not self.cloud,
            shared=shared,
            address=f"http://{self.hostname}",
            **more,
        )

    async def _live(self, process: Process, coordinator: Coordinator) -> None:
        """Do the same as `__main__`: start, listen, and end when the writer or the sweep does."""
        try:
            await coordinator.start()
            self._network.serve(self.hostname, process, coordinator.app)
            self._ready = True
            self._note(f"{self.hostname} serves, life {self.lives}")
            await coordinator.failed()
        except WeftError as error:
            if self.process is not process or not self.wanted:
                return
            self._note(f"{self.hostname} ended: {error.code}")
            self._loop.call_later(1.0, self._revive, process)
        except Exception as error:
            self.errors.append(f"the coordinator ended by {error!r}")
            self._loop.call_later(1.0, self._revive, process)

    def _revive(self, ended: Process) -> None:
        if self.process is ended and self.wanted:
            self.kill()
            self.wanted = True
            self._begin()


class _LogStream(io.StringIO):
    """A log stream that stores error messages, and counts some of the others."""

    def __init__(self, errors: list[str], remarks: Counter[str]) -> None:
        super().__init__()
        self._errors = errors
        self._remarks = remarks

    def write(self, text: str) -> int:
        """Process a line."""
        for remark in REMARKS:
            self._remarks[remark] += f'"event": "{remark}"' in text
        if '"level": "error"' in text:
            line = json.loads(text)
            self._errors.append(f"{line['event']}: {line.get('exception', '')}".strip())
        return len(text)
