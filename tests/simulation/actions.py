"""The random actions of the simulator, each with a weight.

An action changes the cluster at once, or is started by a simulated program; none of them waits. For everything that an
action breaks, another repairs it with more weight, so that the cluster keeps working most of the time.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, Final, Protocol

from tests.simulation.borrower import Borrower
from tests.simulation.region_use import Contents
from tests.simulation.tenant import Tenant
from tests.simulation.watcher import Watcher
from weft.api.client.flow import Flow
from weft.ledger.core.region import USABLE_STATES
from weft.model.object import ObjectHash
from weft.model.quota import EVERY_USER
from weft.model.stripes import STRIPE_BYTES
from weft.testing.cluster import Cluster, question, questions
from weft.testing.coordinator_machine import HOSTNAME, Host
from weft.testing.engines import MODELS, POOL_IDS, SLOTS_MAX
from weft.testing.faults import Fault
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.network import CALM, Weather
from weft.testing.process import Process

_REGIONS_MAX: Final = 6
"""Number of region names; few, so that programs use the same regions."""
_TEMPORARY: Final = "r5"
"""The region that is deleted with its last attachment."""
_USERS: Final = ("ada", "ada", None)
"""Of the programs: two compete for one quota, and one reports no user."""
_JOBS_MAX: Final = 24
"""Most jobs that one program runs at once."""
_SLOT_WAIT_MS: Final = 3_000
"""How long jobs of the first tenant wait for a slot."""
_HOLD_S_MEAN: Final = 8.0
"""Mean duration of a job: a few heartbeats."""
_LONG_S: Final = 40.0
"""Longer than a node may be silent before it counts as lost."""


class Harmable(Protocol):
    """A machine that stores the log, or a copy of it."""

    name: str
    process: Process | None

    def start(self) -> None:
        """Start its process."""

    def kill(self, *, silently: bool = False) -> None:
        """End it like SIGKILL, or with `silently` like a power cut."""

    def harm(self, rng: random.Random) -> None:
        """Make it slow, or faulty in its own way."""

    def mend(self) -> None:
        """Remove the faults of `harm`."""


class Actions:
    """Chooses and performs the actions."""

    MORE_WEIGHTS: ClassVar[dict[str, float]] = {}

    def __init__(
        self, cluster: Cluster, rng: random.Random, *, uses_regions: bool = False, uses_quotas: bool = False
    ) -> None:
        self.cluster = cluster
        self.rng = rng
        self.contents = Contents()
        self.borrowers = [Borrower(cluster, f"p{order}", self.contents, user) for order, user in enumerate(_USERS)]
        self.operator = Borrower(cluster, "operator", self.contents)
        self.tenants = [Tenant(cluster, f"t{order}") for order in range(2)]
        self.watchers = [Watcher(cluster, f"w{order}") for order in range(2)]
        self._returns_s: list[tuple[float, Callable[[], None]]] = []
        weights = {**WEIGHTS, **(REGION_WEIGHTS if uses_regions else {}), **self.MORE_WEIGHTS}
        weights |= QUOTA_WEIGHTS if uses_quotas else {}
        self._table = [(weight, getattr(self, name)) for name, weight in weights.items()]
        self._total = sum(weight for weight, _ in self._table)

    def act(self) -> None:
        """Perform one random action, and the delayed ones that are due."""
        self._run_due()
        drawn = self.rng.random() * self._total
        for weight, action in self._table:
            drawn -= weight
            if drawn < 0:
                self.cluster.trace.note(f"action {action.__name__}")
                action()
                return

    def relent(self) -> None:
        """Stop every fault: links, disks and clocks work, paused processes continue, and the coordinators run."""
        cluster = self.cluster
        self.cluster.trace.note("faults stop")
        self._returns_s.clear()
        cluster.network.heal_all()
        cluster.network.weather = CALM
        if cluster.server is not None:
            cluster.server.mend()
            if cluster.server.process is None:
                cluster.server.start()
            else:
                cluster.server.process.resume()
        if cluster.layer_machines is not None:
            cluster.layer_machines.relent()
        clocks = [host.clock for host in cluster.hosts] + [machine.clock for machine in cluster.machines.values()]
        for clock in (*clocks, *(program.clock for program in cluster.programs)):
            clock.set_right()
        for host in cluster.hosts:
            self._mend_disk(host)
            if host.process is not None:
                host.process.resume()
        for machine in cluster.machines.values():
            if machine.process is not None:
                machine.process.resume()
            if machine.memory is not None:
                machine.memory.full.mend()
                machine.memory.stalls.mend()
                machine.memory.fence_fails.mend()
        for host in cluster.hosts:
            self._ensure_coordinator(host)
        for watcher in self.watchers:
            watcher.kill()
            watcher.start()
        for tenant in self.tenants:
            tenant.hurry()

    @property
    def under_way(self) -> int:
        """The number of open requests and running jobs."""
        borrowing = sum(borrower.under_way for borrower in (*self.borrowers, self.operator))
        return borrowing + sum(tenant.under_way for tenant in self.tenants)

    def tidy(self) -> None:
        """What an operator does after the faults: founds a destroyed cluster again, resumes drained nodes, and closes
        attachments whose program never got the answer.
        """
        state = self.cluster.host.state
        if state is None or self.operator.under_way:
            return
        if state.cluster is None:
            self.operator.ask("found", questions.found("weft"))
        elif drained := [node.node_id for node in state.nodes.values() if node.drained]:
            self.operator.ask(f"resume {drained[0]}", question("resume_node", node_id=drained[0]))
        else:
            held = {hold.opened.attachment_id for borrower in self.borrowers for hold in borrower.holds}
            for one in state.attachments.values():
                if one.attachment_id not in held and (region := state.regions.get(one.region_id)) is not None:
                    self.operator.ask(f"detach {region.name}", questions.detach(region.name, one.attachment_id))
                    return

    def rest(self) -> None:
        """Only lets time pass."""

    def start_agent(self) -> None:
        """Start an agent that is down."""
        down = [machine for machine in self._machines() if machine.process is None]
        if down:
            self.rng.choice(down).start()

    def kill_agent(self) -> None:
        """Kill an agent with SIGKILL."""
        if (machine := self._running()) is not None:
            machine.kill()
            if self.rng.random() < 0.5:
                self._later(self.rng.uniform(0.0, 3.0), lambda: self._ensure_started(machine))

    def power_off_agent(self) -> None:
        """Cut a machine's power, so that peers do not see its connections end."""
        if (machine := self._running()) is not None:
            machine.kill(silently=True)

    def power_off_some(self) -> None:
        """Cut the power of several machines at once."""
        for _ in range(self.rng.randint(2, 6)):
            self.power_off_agent()

    def stop_agent(self) -> None:
        """Stop an agent with SIGTERM, so that it leaves."""
        if (machine := self._running()) is not None:
            machine.stop()

    def pause_agent(self) -> None:
        """Pause an agent with SIGSTOP for a while."""
        machine = self._running()
        if machine is not None and machine.process is not None:
            machine.process.pause()
            self._later(self._while_s(), machine.process.resume)

    def pause_coordinator(self) -> None:
        """Pause a coordinator with SIGSTOP for a while."""
        process = self._host().process
        if process is not None:
            process.pause()
            self._later(self._while_s(), process.resume)

    def kill_coordinator(self) -> None:
        """Kill a coordinator with SIGKILL; a supervisor restarts it."""
        host = self._host()
        host.kill()
        self._later(self._while_s(), partial(self._ensure_coordinator, host))

    def power_off_coordinator(self) -> None:
        """Cut a coordinator's power, which loses unsynced data."""
        host = self._host()
        host.kill(silently=True)
        self._later(self._while_s(), partial(self._ensure_coordinator, host))

    def stop_coordinator(self) -> None:
        """Stop a coordinator with SIGTERM."""
        host = self._host()
        host.stop()
        self._later(1.0 + self._while_s(), partial(self._ensure_coordinator, host))

    def harm_place(self) -> None:
        """Kill, power off, pause, slow down or break machines of an availability layer."""
        if self.cluster.layer_machines is None:
            return
        how = self.rng.choice(["kill", "power", "pause", "harm", "harm"])
        for machine in self.cluster.layer_machines.draw(self.rng):
            self._harm(machine, how)

    def harm_journal(self) -> None:
        """Do the same to the journal's machine."""
        if self.cluster.server is not None:
            self._harm(self.cluster.server, self.rng.choice(["kill", "power", "pause", "harm"]))

    def cut_coordinator(self) -> None:
        """Cut a coordinator off from the journal or a layer, in one direction or both."""
        far = [] if self.cluster.server is None else [self.cluster.server.name] * 3
        if self.cluster.layer_machines is not None:
            far += [machine.name for machine in self.cluster.layer_machines.machines]
        if not far:
            return
        source, target = self._host().hostname, self.rng.choice(far)
        if self.rng.random() < 0.5:
            source, target = target, source
        self.cluster.network.cut(source, target, both=self.rng.random() < 0.5)
        self._later(self._outage_s(), lambda: self.cluster.network.heal(source, target))

    def cut_link(self) -> None:
        """Cut a machine off from the coordinator or another machine, in one direction or both."""
        names = [machine.name for machine in self._machines()]
        source = self.rng.choice(names)
        target = HOSTNAME if self.rng.random() < 0.7 else self.rng.choice(names)
        if self.rng.random() < 0.5:
            source, target = target, source
        self.cluster.network.cut(source, target, both=self.rng.random() < 0.5)

    def cut_group(self) -> None:
        """Cut many machines off from the coordinator at once."""
        for machine in self._machines():
            if self.rng.random() < 0.6:
                self.cluster.network.cut(machine.name, HOSTNAME)
        self._later(self._while_s(), self.cluster.network.heal_all)

    def heal_link(self) -> None:
        """Repair one link."""
        if cuts := self.cluster.network.cuts:
            self.cluster.network.heal(*self.rng.choice(cuts))

    def heal_all(self) -> None:
        """Repair every link."""
        self.cluster.network.heal_all()

    def change_weather(self) -> None:
        """Make the network calm, slow, lossy, or repeat messages."""
        draw = self.rng.random
        self.cluster.network.weather = self.rng.choice(
            [
                CALM,
                Weather(slow=draw() * 0.3, slow_s_max=draw() * 2.0),
                Weather(loss=draw() * 0.1, repeat=draw() * 0.1),
                Weather(slow=0.1, slow_s_max=0.5, loss=0.03, repeat=0.2),
            ]
        )

    def jump_clock(self) -> None:
        """Change a machine's wall clock."""
        machine, drawn = self.rng.choice(self._machines()), self.rng.random()
        clock = self._host().clock if drawn < 0.4 else machine.clock
        if drawn > 0.9:
            clock = self.rng.choice(self.cluster.programs).clock
        clock.jump(self.rng.choice([-3_600_000, -30_000, -500, 500, 30_000, 3_600_000]))

    def start_with_wrong_clock(self) -> None:
        """Restart a coordinator while its clock is wrong, as after a boot before NTP, and correct the clock later."""
        host = self._host()
        host.kill()
        host.clock.jump(self.rng.choice([-86_400_000, -3_600_000, 3_600_000, 86_400_000]))
        host.start()
        self._later(self._while_s(), host.clock.set_right)

    def slow_disk(self) -> None:
        """Make syncs slower, up to longer than a request may take."""
        host = self._host()
        host.disk.sync_s = self.rng.choice([0.05, 0.5, 2.0, 8.0])
        self._later(self._while_s(), partial(self._mend_disk, host))

    def fail_disk(self) -> None:
        """Make some appends fail with an unknown outcome."""
        host = self._host()
        host.disk.refuses.rng = self.rng.choice([0.2, 0.5, 1.0])
        self._later(self._while_s(), partial(self._mend_disk, host))

    def fail_memory(self) -> None:
        """Make a machine run out of memory, swap, or fail to fence for a while."""
        machine = self._running()
        if machine is None or machine.memory is None:
            return
        fault: Fault = self.rng.choice([machine.memory.full, machine.memory.fence_fails, machine.memory.stalls])
        fault.rng = self.rng.choice([0.3, 1.0])
        self._later(self._while_s(), fault.mend)

    def plan_region(self) -> None:
        """A program creates a region."""
        stripes = self.rng.choice([1, 2, 7, 40, 300])
        lenders = self.rng.choice([None, 1, 3, 10])
        size_bytes = stripes * STRIPE_BYTES - self.rng.choice([0, 1, 4096])
        if (borrower := self._borrower()) is not None:
            name = self._region()
            replicas = self.rng.choice([1, 2, 2, 3])
            temporary = name == _TEMPORARY
            planned = questions.plan_region(name, size_bytes, lenders, replicas=replicas, temporary=temporary)
            borrower.ask(f"plan {name}", planned)

    def plan_many(self) -> None:
        """Every program creates a small region at the same moment."""
        for borrower in self.borrowers:
            if not borrower.is_busy:
                name, size_bytes = self._region(), self.rng.randint(1, 8) * STRIPE_BYTES
                planned = questions.plan_region(name, size_bytes, replicas=self.rng.choice([1, 2, "default"]))
                borrower.ask(f"plan {name}", planned)

    def add_replicas(self) -> None:
        """A program raises the replicas of a region, which may be another user's."""
        if (borrower := self._borrower()) is not None:
            name = self._region()
            borrower.ask(f"add replicas to {name}", questions.add_replicas(name, self.rng.choice([2, 3])))

    def change_quota(self) -> None:
        """An operator sets or removes a user's quota, or the default."""
        if self.operator.is_busy:
            return
        user, size_bytes = self.rng.choice(["ada", EVERY_USER]), self.rng.choice([0, 8, 12, 20, 40]) * STRIPE_BYTES
        if self.rng.random() < 0.2:
            self.operator.ask(f"remove the quota of {user}", question("remove_quota", user=user))
        else:
            self.operator.ask(f"set the quota of {user}", question("set_quota", user=user, size_bytes=size_bytes))

    def attach(self) -> None:
        """A program attaches a region, mostly an existing one in a valid mode, sometimes any region in any mode."""
        borrower, state = self._borrower(), self.cluster.host.state
        if borrower is None:
            return
        usable = [region for region in state.regions.values() if region.state in USABLE_STATES] if state else []
        if usable and self.rng.random() < 0.8:
            region = self.rng.choice(usable)
            mode = self.rng.choice(["read", "private"]) if region.sealed else "exclusive"
            borrower.attach(region.name, mode, takeover=self.rng.random() < 0.7)
        else:
            mode = self.rng.choice(["exclusive", "read", "private", "shared"])
            borrower.attach(self._region(), mode, takeover=self.rng.random() < 0.4)

    def touch(self) -> None:
        """A program uses a grant, possibly an old one."""
        holders = [borrower for borrower in self.borrowers if borrower.holds and not borrower.is_busy]
        if holders:
            borrower = self.rng.choice(holders)
            borrower.touch(self.rng.choice(borrower.holds))

    def use_region(self) -> None:
        """Programs read and write regions."""
        for borrower in self.borrowers:
            for hold in self.rng.sample(borrower.holds, min(2, len(borrower.holds))):
                borrower.use(hold)

    def renew(self) -> None:
        """A program renews its lease."""
        holders = [borrower for borrower in self.borrowers if borrower.holds and not borrower.is_busy]
        if holders:
            borrower = self.rng.choice(holders)
            borrower.renew(self.rng.choice(borrower.holds))

    def detach(self) -> None:
        """A program detaches a region."""
        holders = [borrower for borrower in self.borrowers if borrower.holds and not borrower.is_busy]
        if holders:
            borrower = self.rng.choice(holders)
            borrower.detach(self.rng.choice(borrower.holds))

    def abandon(self) -> None:
        """A program that uses a region is killed."""
        holders = [borrower for borrower in self.borrowers if borrower.holds]
        if holders:
            borrower = self.rng.choice(holders)
            borrower.abandon(self.rng.choice(borrower.holds))

    def seal(self) -> None:
        """A program seals a region."""
        if (borrower := self._borrower()) is not None:
            name = self._region()
            borrower.ask(f"seal {name}", questions.seal(name))

    def delete_region(self) -> None:
        """A program deletes a region."""
        if (borrower := self._borrower()) is not None:
            name, force = self._region(), self.rng.random() < 0.5
            borrower.ask(f"delete {name}", questions.delete_region(name, force=force))

    def put_object(self) -> None:
        """A program stores an object."""
        if (borrower := self._borrower()) is not None:
            borrower.put(self.rng.choice([0, 4096, 1 << 20, 5 << 20]), self.rng.choice([1, 2, 3, 3]))

    def spoil_copy(self) -> None:
        """Silently damages a copy on some disk, but never one of the last two good ones, so that it can be repaired."""
        machine = self.rng.choice(self._machines())
        names = [one for one in machine.shelf.sizes if self._good_copies(one) > 2]
        if names:
            machine.shelf.bad.add(self.rng.choice(names))

    def wipe_shelf(self) -> None:
        """Empty the disk of a machine that is down, if others have everything that was on it."""
        down = [machine for machine in self._machines() if machine.process is None]
        machine = self.rng.choice(down) if down else None
        if machine is not None and all(self._good_copies(one) > 2 for one in machine.shelf.sizes):
            machine.shelf.sizes.clear()
            machine.shelf.bad.clear()

    def remove_node(self) -> None:
        """An operator removes a node; if it runs, it comes back."""
        if (borrower := self._borrower()) is not None:
            name = self.rng.choice(self._machines()).name
            borrower.ask(f"remove {name}", questions.leave(name))

    def drain_node(self) -> None:
        """An operator drains a node."""
        if not self.operator.is_busy:
            name = self.rng.choice(self._machines()).name
            self.operator.ask(f"drain {name}", question("drain_node", node_id=name))

    def resume_node(self) -> None:
        """An operator resumes a drained node."""
        state = self.cluster.host.state
        drained = [node.node_id for node in state.nodes.values() if node.drained] if state is not None else []
        if drained and not self.operator.is_busy:
            name = self.rng.choice(drained)
            self.operator.ask(f"resume {name}", question("resume_node", node_id=name))

    def destroy_cluster(self) -> None:
        """Destroy the cluster during its work, and found it again after a while."""
        self.operator.ask("destroy", question("destroy_cluster"))
        self._later(self.rng.uniform(0.0, 20.0), lambda: self.operator.ask("found", questions.found("weft")))

    def start_engine(self) -> None:
        """Start an engine on a machine, possibly at a new address."""
        rack = self.rng.choice(self._machines()).rack
        if rack is not None:
            models = tuple(model for model in MODELS if self.rng.random() < 0.6)
            rack.start(self.rng.choice(POOL_IDS), self.rng.randint(1, SLOTS_MAX), models)

    def end_engine(self) -> None:
        """Crash an engine, which leaves its file behind, or stop it and remove the file."""
        rack = self.rng.choice(self._machines()).rack
        if rack is not None and rack.engines:
            end = rack.crash if self.rng.random() < 0.5 else rack.retire
            end(self.rng.choice(sorted(rack.engines)))

    def run_jobs(self) -> None:
        """Start jobs, often several at once, so that they compete for the same slots."""
        tenant, draw = self.rng.choice(self.tenants), self.rng.random
        if tenant.under_way >= _JOBS_MAX:
            return
        for _ in range(self.rng.choice([1, 1, 3, 8])):
            needs: dict[str, object] = {"strategy": self.rng.choice(["round-robin", "least-loaded", "random"])}
            if draw() < 0.3:
                needs["model"] = self.rng.choice(MODELS)
            if draw() < 0.4:
                needs["session"] = f"s{self.rng.randrange(8)}"
            if draw() < 0.1:
                needs["placement"] = {"node_id": self.rng.choice(self._machines()).name}
            if tenant is self.tenants[0]:
                needs |= {"wait_ms": _SLOT_WAIT_MS, "priority": "batch" if "session" in needs else "interactive"}
            tenant.run(self.rng.expovariate(1 / _HOLD_S_MEAN), **needs)

    def schedule(self) -> None:
        """A node reports its load, and a client asks where a workload or a key belongs."""
        if (borrower := self._borrower()) is None:
            return
        rng = self.rng
        name = rng.choice(self._machines()).name
        borrower.ask(
            f"stats of {name}",
            question("take_node_stats", node_id=name, cpu_free=rng.random(), ram_free_mb=rng.randrange(65_536)),
        )
        borrower.ask("schedule", question("schedule", cpu_req=0.2, explain=rng.random() < 0.5))
        borrower.ask("place", question("place_key", hash=f"key{rng.randrange(1_000)}", rf=rng.randint(1, 4)))
        if rng.random() < 0.2:
            borrower.ask("configure", question("configure_scheduler", w_cpu=rng.choice([0.5, 1.0, 2.0])))

    def end_watcher(self) -> None:
        """Kill a program that follows the log, and restart it at the same position."""
        watcher = self.rng.choice(self.watchers)
        watcher.kill()
        watcher.start()

    def read(self) -> None:
        """A client reads something."""
        if (borrower := self._borrower()) is not None:
            looks: list[Callable[[], Flow[Any]]]
            looks = [questions.cluster, questions.regions, questions.endpoints, questions.health]
            borrower.ask("look", self.rng.choice(looks)())

    def _good_copies(self, object_hash: ObjectHash) -> int:
        return sum(machine.shelf.is_good(object_hash) for machine in self._machines())

    def _machines(self) -> list[SimulatedMachine]:
        return list(self.cluster.machines.values())

    def _running(self) -> SimulatedMachine | None:
        running = [machine for machine in self._machines() if machine.is_running]
        return self.rng.choice(running) if running else None

    def _borrower(self) -> Borrower | None:
        free = [borrower for borrower in self.borrowers if not borrower.is_busy]
        return self.rng.choice(free) if free else None

    def _region(self) -> str:
        return f"r{self.rng.randrange(_REGIONS_MAX)}"

    def _while_s(self) -> float:
        """How long a fault lasts: mostly short, sometimes longer than every deadline."""
        return self.rng.uniform(5.0, _LONG_S) if self.rng.random() < 0.15 else self.rng.uniform(0.0, 2.0)

    def _outage_s(self) -> float:
        """How long a machine with the log is down: often long enough for health checks to notice."""
        return self.rng.uniform(4.0, _LONG_S) if self.rng.random() < 0.4 else self.rng.uniform(0.0, 5.0)

    def _host(self) -> Host:
        """The coordinator for an action: if there are two, mostly the writer."""
        hosts = self.cluster.hosts
        return self.cluster.host if len(hosts) == 1 or self.rng.random() < 0.7 else self.rng.choice(hosts)

    def _harm(self, machine: "Harmable", how: str) -> None:
        if how == "harm":
            machine.harm(self.rng)
            self._later(self._outage_s(), machine.mend)
        elif machine.process is None:
            return
        elif how == "pause":
            machine.process.pause()
            self._later(self._outage_s(), machine.process.resume)
        else:
            machine.kill(silently=how == "power")
            self._later(self._outage_s(), lambda: None if machine.process is not None else machine.start())

    def _mend_disk(self, host: Host) -> None:
        host.disk.sync_s = 0.001
        host.disk.refuses.mend()

    def _ensure_coordinator(self, host: Host) -> None:
        if not host.wanted:
            host.kill()
            host.start()

    def _ensure_started(self, machine: SimulatedMachine) -> None:
        if machine.process is None:
            machine.start()

    def _later(self, after_s: float, do: Callable[[], None]) -> None:
        self._returns_s.append((self.cluster.loop.time() + after_s, do))

    def _run_due(self) -> None:
        now_s = self.cluster.loop.time()
        due = [do for at_s, do in self._returns_s if at_s <= now_s]
        self._returns_s = [(at_s, do) for at_s, do in self._returns_s if at_s > now_s]
        for do in due:
            do()


WEIGHTS: Final[dict[str, float]] = {
    "rest": 8,
    "start_agent": 8,
    "kill_agent": 3,
    "power_off_agent": 2,
    "power_off_some": 0.5,
    "stop_agent": 2,
    "pause_agent": 2,
    "pause_coordinator": 0.5,
    "kill_coordinator": 0.7,
    "power_off_coordinator": 0.7,
    "stop_coordinator": 0.4,
    "cut_link": 4,
    "cut_group": 0.5,
    "heal_link": 4,
    "heal_all": 0.5,
    "change_weather": 2,
    "harm_place": 4,
    "harm_journal": 1.5,
    "cut_coordinator": 2,
    "jump_clock": 2,
    "start_with_wrong_clock": 0.5,
    "slow_disk": 0.7,
    "fail_disk": 0.5,
    "fail_memory": 3,
    "plan_region": 14,
    "attach": 20,
    "touch": 8,
    "use_region": 20,
    "renew": 2,
    "detach": 5,
    "abandon": 1,
    "seal": 0.8,
    "delete_region": 3,
    "put_object": 4,
    "spoil_copy": 2,
    "wipe_shelf": 0.5,
    "remove_node": 1,
    "drain_node": 1,
    "resume_node": 1,
    "destroy_cluster": 0.1,
    "start_engine": 5,
    "end_engine": 2,
    "run_jobs": 8,
    "schedule": 2,
    "end_watcher": 0.7,
    "read": 3,
}
"""The relative frequency of each action."""

REGION_WEIGHTS: Final[dict[str, float]] = {
    "use_region": 80,
    "start_agent": 14,
    "attach": 60,
    "abandon": 15,
    "touch": 0,
    "run_jobs": 0,
    "put_object": 0,
    "destroy_cluster": 0,
    "delete_region": 0.5,
    "seal": 0.4,
}
"""What differs in runs that are about the content of regions."""

QUOTA_WEIGHTS: Final[dict[str, float]] = {
    "change_quota": 10,
    "plan_many": 25,
    "add_replicas": 8,
    "delete_region": 30,
    "plan_region": 4,
    "attach": 4,
    "run_jobs": 0,
    "put_object": 0,
}
"""What differs in runs that are about quotas."""
