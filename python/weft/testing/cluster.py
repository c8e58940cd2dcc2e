"""A whole cluster in one thread: the real coordinator, real agents, and programs that use them.

cluster = Cluster(seed=7, agents=3)
cluster.start()
assert cluster.loop.run_until(lambda: cluster.online() == {"n0", "n1", "n2"}, 10)
cluster.machines["n1"].kill()
cluster.loop.run_for(60)
"""

import random
import shutil
import tempfile
import weakref
from collections.abc import Callable, Coroutine
from pathlib import Path
from string import ascii_lowercase
from typing import Any, Final, TextIO

from weft.api.client.call import build_call
from weft.api.client.coordinator_api import TIMEOUT_S
from weft.api.client.coordinator_api import CoordinatorApi as Questions
from weft.api.client.flow import Flow, now, run_async
from weft.api.client.retry import perform
from weft.coordinator.limits import Limits
from weft.ledger.journal.batch_verification import StoredBatch
from weft.model.node import NodeStatus
from weft.model.object import ObjectHash
from weft.model.stripes import STRIPE_BYTES
from weft.testing.balancer import Balancer
from weft.testing.chain_machines import SimulatedChain
from weft.testing.clock import ProcessClock
from weft.testing.coordinator_machine import HOSTNAME, SECRET, Host
from weft.testing.journal_server import JournalServer
from weft.testing.layers import LayerMachines
from weft.testing.lender import LenderDouble
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network, SimulatedHttp
from weft.testing.object_store import StockDouble
from weft.testing.process import Process
from weft.testing.trace import Trace

_SCRATCH: Final = "/dev/shm" if Path("/dev/shm").is_dir() else None  # noqa: S108 — a folder of our own within it.
"""Simulated disks are files in memory where possible, because their power cuts are simulated too."""
_SNAPSHOT_EVENTS: Final = 300
"""Often enough for some coordinators to start from a snapshot."""


class Cluster:
    """The simulated cluster. Everything in it depends only on the seed and on the calls made to it.

    Args:
        seed: Determines every random choice.
        agents: The number of nodes. They are `machines["n0"]`, `machines["n1"]` and so on.
        lend_stripes: How many stripes of 2 MiB each node lends.
        on_memory: Keep the journal in memory that survives a crash, instead of on a simulated disk.
        limits: The coordinator's limits.
        cloud: Use the cloud profile.
        layered: Add data availability layers.
        on_chain: With `layered`, make a simulated chain the primary layer.
        paired: Add a second coordinator on the same log.
        members: Run this many coordinators as a Byzantine fault tolerant chain, over a fake CometBFT.
        out: A stream for the trace.

    >>> from contextlib import closing
    >>> from weft.testing import Cluster
    >>> with closing(Cluster(seed=7, agents=2)) as simulated:
    ...     simulated.start()
    ...     simulated.loop.run_until(lambda: len(simulated.online()) == 2, 10)
    True
    """

    def __init__(
        self,
        seed: int = 0,
        *,
        agents: int = 3,
        lend_stripes: int = 64,
        on_memory: bool = False,
        limits: Limits | None = None,
        cloud: bool = False,
        layered: bool = False,
        on_chain: bool = False,
        paired: bool = False,
        members: int = 0,
        out: TextIO | None = None,
    ) -> None:
        self.seed = seed
        self.cloud = cloud
        self.loop = SimulatedLoop(seed)
        self.trace = Trace(self.loop, out=out)
        self.rng = random.Random(f"world {seed}")
        self.network = Network(self.loop, random.Random(f"network {seed}"), self.trace.note)
        self._directory: Path | None = None
        self._remove_directory: Callable[[], object] | None = None
        if layered or paired or members:
            self._directory = Path(tempfile.mkdtemp(prefix="weft-sim-", dir=_SCRATCH))
            # Also when the cluster is never closed.
            self._remove_directory = weakref.finalize(self, shutil.rmtree, self._directory, ignore_errors=True)
        self.server: JournalServer | None = None
        self.layer_machines: LayerMachines | None = None
        if paired:
            self.server = JournalServer(self.loop, self.network, self.trace.note, seed=str(seed))
        if layered and self._directory is not None:
            self.layer_machines = LayerMachines(
                self.loop,
                self.network,
                self.trace.note,
                seed=str(seed),
                directory=self._directory,
                secret=SECRET,
                on_chain=on_chain,
            )
        self.hosts = [
            Host(
                self.loop,
                self.network,
                self.trace.note,
                seed=str(seed),
                on_memory=on_memory,
                limits=limits or (Limits(snapshot_events=_SNAPSHOT_EVENTS) if self._directory else None),
                cloud=cloud,
                hostname=hostname,
                server=self.server,
                layer_machines=self.layer_machines,
                directory=self._directory / hostname if self._directory is not None else None,
            )
            for hostname in [f"{HOSTNAME}-{letter}" for letter in ascii_lowercase[: members or 2 * paired]]
            or [HOSTNAME]
        ]
        self.chain = SimulatedChain(self.hosts, self.network, self._directory) if self._directory and members else None
        self.balancer = Balancer(self.hosts, self.loop)
        if len(self.hosts) > 1:
            self.network.route = self.balancer.route
        self.on_dropped: Callable[[ObjectHash], None] = lambda _object_hash: None
        """Called when a machine has deleted a copy because of the coordinator's plan."""
        self.machines: dict[str, SimulatedMachine] = {}
        for order in range(agents):
            self._add(order, lend_stripes * STRIPE_BYTES)
        self.programs: list[Process] = []

    @property
    def host(self) -> Host:
        """The machine of the writing coordinator; if several believe they write, the one with the latest term."""
        return max(self.hosts, key=_term_of)

    def rows(self) -> list[StoredBatch]:
        """The committed batches."""
        return self.hosts[0].rows() if self.chain is None else self.chain.rows()

    def start_hosts(self) -> None:
        """Start the coordinators and the servers they need."""
        if self.server is not None:
            self.server.start()
        if self.layer_machines is not None:
            self.layer_machines.start()
        if self.chain is not None:
            self.program("engines").spawn(self.chain.consensus.run())
        for host in self.hosts:
            host.start()

    def start(self) -> None:
        """Start the coordinators and every node. They make progress only while `loop` runs.

        >>> from contextlib import closing
        >>> from weft.testing import Cluster
        >>> with closing(Cluster(seed=7, agents=2)) as simulated:
        ...     simulated.start()
        ...     simulated.online()
        set()
        """
        self.start_hosts()
        for machine in self.machines.values():
            machine.start()

    def close(self) -> None:
        """End the simulation."""
        for machine in self.machines.values():
            machine.kill()
        for host in self.hosts:
            host.kill()
        if self.layer_machines is not None:
            self.layer_machines.close()
        if self.server is not None:
            self.server.kill()
        for program in self.programs:
            program.kill()
        self.loop.run_for(0.0)
        self.loop.close()
        if self._remove_directory is not None:
            self._remove_directory()

    def program(self, name: str) -> Process:
        """A process on a separate machine that sends requests to the coordinator."""
        process = Process(self.loop, name, seed=f"{self.seed} {name}", clock=ProcessClock(self.loop))
        self.programs.append(process)
        return process

    async def ask[T](self, program: Process, flow: Flow[T]) -> T:
        """Run a client's flow in a program's process. Raises what the flow raises."""
        http = SimulatedHttp(self.network, program, HOSTNAME)
        return await run_async(flow, http, program.clock, program.rng)

    def do[T](self, program: Process, work: Coroutine[Any, Any, T]) -> T:
        """Run the simulation until a program has finished some work; returns its result."""
        task = program.spawn(work)
        assert self.loop.run_until(task.done, 300), f"{program.name} is not done after five minutes"
        return task.result()

    def online(self) -> set[str]:
        """The nodes that the coordinator counts as online now.

        >>> from contextlib import closing
        >>> from weft.testing import Cluster
        >>> with closing(Cluster(seed=7, agents=2)) as simulated:
        ...     simulated.start()
        ...     joined = simulated.loop.run_until(lambda: len(simulated.online()) == 2, 10)
        ...     sorted(simulated.online())
        ['n0', 'n1']
        """
        state, coordinator = self.host.state, self.host.coordinator
        if state is None or coordinator is None:
            return set()
        beats = coordinator._beats
        silent = beats.silent()
        return {
            node_id
            for node_id, node in state.nodes.items()
            if node.status is NodeStatus.ONLINE and node.incarnation is not None and node_id not in silent
        }

    def _add(self, order: int, lend_bytes: int) -> None:
        name = f"n{order}"
        machine = SimulatedMachine(
            self.loop,
            self.network,
            self.trace.note,
            self._reaches,
            name=name,
            order=order,
            lend_bytes=lend_bytes,
            seed=str(self.seed),
            find_memory=self.memory_at,
            find_stock=self.stock_at,
            dropped=lambda object_hash: self.on_dropped(object_hash),
            cloud=self.cloud,
        )
        self.machines[name] = machine

    def stock_at(self, source: str, host: str, port: int) -> StockDouble | None:
        """The objects behind a data port, if one machine can reach the other now."""
        for machine in self.machines.values():
            if machine.host == host and machine.memory is not None and machine.memory.port == port:
                reached = self.network.carries(source, machine.name) and self.network.carries(machine.name, source)
                awake = machine.process is not None and not machine.process.paused
                return machine.stock if reached and awake else None
        return None

    def memory_at(self, source: str, node_id: str, incarnation: int) -> LenderDouble | None:
        """The memory that a node lends in one incarnation, if a machine can reach it now."""
        machine = self.machines.get(node_id)
        if machine is None or machine.memory is None or machine.incarnation != incarnation:
            return None
        reached = self.network.carries(source, node_id) and self.network.carries(node_id, source)
        awake = machine.process is not None and not machine.process.paused
        return machine.memory if reached and awake else None

    def _reaches(self, source: Process, host: str, port: int) -> bool:
        """Whether a machine's data port answers another machine."""
        for machine in self.machines.values():
            if machine.host == host:
                there = machine.memory is not None and machine.memory.port == port and machine.is_running
                return there and self.network.carries(source.name, machine.name)
        return False


def _term_of(host: Host) -> int:
    coordinator = host.coordinator
    return coordinator.writer.term if coordinator is not None and host.is_serving else -1


def question(operation: str, *, timeout_s: float = TIMEOUT_S, **values: Any) -> Flow[Any]:
    """A flow for any operation of the route table."""
    call = build_call(operation, values)
    started_s = yield from now()
    return (yield from perform(call, started_s + timeout_s))


questions = Questions()
"""The coordinator's operations as flows, for programs."""
