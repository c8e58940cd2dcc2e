"""An office whose machines lend what is idle, while their owners come, work, put them to sleep and go.

The coordinator and the nodes are the real ones, with their real timeouts. The owners' day is shortened to `hour_s`
seconds an hour, because 30 nodes send six million heartbeats in a real week. Programs grow, extents move and machines
fall asleep at their real speed, so the cluster has less time between two events than in a real office.
"""

import asyncio
import random
from dataclasses import dataclass, field

from tests.simulation.borrower import Borrower
from tests.simulation.observer import ObservedCluster
from tests.simulation.region_use import Contents
from weft.coordinator.limits import Limits
from weft.ledger.core.state import State
from weft.model.ids import NodeId
from weft.testing.cluster import questions
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.owner import Owner

MIB, GIB = 1 << 20, 1 << 30
MACHINES_PER_REGION = 10
REGION_BYTES = 12 * GIB
"""With two replicas, regions take about half of what is idle on the machines that stay on at night."""
DELAY_S = 5.0
"""How long systemd-logind waits for a node."""
STOP_S = 10.0
"""How long a machine that shuts down still has its network after that."""
DESKTOP_BYTES = GIB
"""What a machine uses while its owner is away."""


@dataclass
class Record:
    """What happened. The sums have one term for each second."""

    kills: list[str] = field(default_factory=list)
    idle_sum: int = 0
    pool_sum: int = 0
    held_sum: int = 0
    spilled_sum: int = 0
    sleeps: int = 0
    shutdowns: int = 0
    squeezes: int = 0
    """How often an owner started a program that needed memory which was lent."""


class Office:
    """A third of the owners leave their machines on at night, a third put them to sleep, and a third shut them down."""

    def __init__(self, seed: int, *, machines: int, hour_s: float) -> None:
        limits = Limits(node_purge_ms=round(24 * hour_s * 1_000))
        self.cluster = ObservedCluster(seed, agents=machines, limits=limits)
        self.contents, self.record = Contents(), Record()
        self._hour_s = hour_s
        self._began_s = 0.0
        self._rng = random.Random(f"office {seed}")
        self._world = self.cluster.program("world")
        self._owners: dict[str, Owner] = {}
        for machine in self.cluster.machines.values():
            owner = Owner(self._rng.choice((8, 16, 16, 32)) * GIB, DESKTOP_BYTES)
            machine.owner = self._owners[machine.name] = owner
            machine.lend_bytes = owner.total_bytes * 7 // 8

    @property
    def state(self) -> State:
        assert self.cluster.host.state is not None
        return self.cluster.host.state

    def run(self, days: int) -> None:
        """Live through days from Monday morning on, then turn on every machine and let the cluster come to rest."""
        cluster = self.cluster
        cluster.start()
        assert cluster.loop.run_until(lambda: len(cluster.online()) == len(cluster.machines), 60)
        names = [f"r{number}" for number in range(len(cluster.machines) // MACHINES_PER_REGION)]
        for name in names:
            cluster.do(self._world, cluster.ask(self._world, questions.plan_region(name, REGION_BYTES, replicas=2)))
        assert cluster.loop.run_until(lambda: all(one.state == "ready" for one in self.state.regions.values()), 60)
        self._began_s = cluster.loop.time() - 7 * self._hour_s
        tasks = [self._world.spawn(self._kernels())]
        tasks += [self._world.spawn(self._borrow(name)) for name in names]
        owners = [
            self._world.spawn(self._own(machine, ("on", "asleep", "off")[order % 3], days))
            for order, machine in enumerate(cluster.machines.values())
        ]
        cluster.loop.run_for(days * 24 * self._hour_s + 120)
        for task in tasks:
            assert not task.done(), task.result()
        for task in owners:
            task.result()

    def missing_writes(self) -> list[str]:
        """The flushed pages that a replica lacks now, and the extents that are lost."""
        missing = [f"{one.name} lost {one.lost_extents}" for one in self.state.regions.values() if one.lost_extents]
        extents = {
            (one.region_id, extent.index): extent
            for one in self.state.regions.values()
            for extent in one.layout.extents()
        }
        for (region_id, (index, page)), value in self.contents.flushed.items():
            for replica in extents[region_id, index].replicas:
                memory = self.cluster.machines[replica.node_id].memory
                held = memory.contents.get((region_id, index)) if memory is not None else None
                if held is None or held.read(page) < value:
                    missing.append(f"{replica.node_id} lacks {value} in page {page} of extent {index} of {region_id}")
        return missing

    async def _until(self, day: int, hour: float) -> None:
        await asyncio.sleep(max(0.0, self._began_s + (24 * day + hour) * self._hour_s - self.cluster.loop.time()))

    async def _own(self, machine: SimulatedMachine, at_night: str, days: int) -> None:
        rng, owner = self._rng, self._owners[machine.name]
        for day in range(min(days, 5)):
            await self._until(day, hour := rng.uniform(7.5, 10))
            self._turn_on(machine)
            usual_bytes = round(owner.total_bytes * rng.uniform(0.2, 0.45))
            leaves_at, has_lunched = rng.uniform(16, 19), False
            while hour < leaves_at:
                self._want(machine, usual_bytes, 50 * MIB)
                await self._until(day, hour := hour + rng.uniform(0.5, 2))
                if hour > 12 and not has_lunched and at_night == "asleep":
                    has_lunched = True
                    await self._turn_off(machine, "asleep")
                    await self._until(day, hour := hour + 1)
                    self._turn_on(machine)
                elif rng.random() < 0.3:
                    speed = rng.choice((20 * MIB, 100 * MIB, 2 * GIB))
                    self._want(machine, round(owner.total_bytes * rng.uniform(0.7, 0.97)), speed)
                    await self._until(day, hour := hour + rng.uniform(0.2, 1))
            self._want(machine, DESKTOP_BYTES, 0)
            if at_night != "on":
                await self._turn_off(machine, at_night)
        await self._until(days, 7)
        self._turn_on(machine)

    def _want(self, machine: SimulatedMachine, wanted_bytes: int, bytes_per_s: int) -> None:
        owner = self._owners[machine.name]
        owner.wanted_bytes, owner.growth_bytes_per_s = wanted_bytes, bytes_per_s
        self.record.squeezes += wanted_bytes + machine.held_bytes > owner.total_bytes

    def _turn_on(self, machine: SimulatedMachine) -> None:
        self._owners[machine.name].power.change(is_going_down=False)
        if machine.process is None:
            machine.start()
        else:
            machine.process.resume()

    async def _turn_off(self, machine: SimulatedMachine, how: str) -> None:
        power = self._owners[machine.name].power
        power.is_allowed = False
        power.change(is_going_down=True)
        for _ in range(round(DELAY_S * 10)):
            if not power.is_allowed:
                await asyncio.sleep(0.1)
        if how == "off":
            self.record.shutdowns += 1
            machine.stop()
            await asyncio.sleep(STOP_S)
            machine.kill(silently=True)
        elif machine.process is not None:
            self.record.sleeps += 1
            machine.process.pause()

    async def _kernels(self) -> None:
        record = self.record
        while True:
            await asyncio.sleep(1)
            for name, machine in self.cluster.machines.items():
                if machine.process is None or machine.process.paused:
                    continue
                owner, node = self._owners[name], self.state.nodes.get(NodeId(name))
                if not owner.pass_second(machine.held_bytes):
                    record.kills.append(name)
                    machine.kill()
                    machine.start()
                record.idle_sum += owner.idle_bytes
                record.pool_sum += min(owner.idle_bytes, node.lend_bytes) if node is not None and node.active else 0
                record.held_sum += machine.held_bytes
                record.spilled_sum += owner.spilled_bytes

    async def _borrow(self, region: str) -> None:
        """Write, flush and read all the time."""
        borrower = Borrower(self.cluster, f"borrower-{region}", self.contents)
        borrower.attach(region, "exclusive", takeover=False)
        while True:
            await asyncio.sleep(self._rng.uniform(1, 5))
            for hold in borrower.holds:
                borrower.use(hold)
