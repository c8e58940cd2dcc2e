"""An administrator's actions in any order and among faults: `python -m tests.simulation.administration --seeds 500`.

The administrator removes, readmits, renames, clones, restarts, upgrades and restores machines, restores the journal,
and rotates the secret, with the code of the commands. The checks use what the disks hold, not what the log says:

- No removed key obtains a secret, and neither does a machine that `--to` leaves out.
- No machine that `--to` names is locked out without a refusal first.
- `weft status` exits with 0 only if a write succeeds.
"""

import argparse
import math
import multiprocessing
import random
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TextIO

from tests.simulation.administered_machine import AdministeredMachine
from weft import config
from weft.api.client.interfaces import Request, Response
from weft.cli.status import read_status
from weft.client import Client
from weft.client.cluster import Cluster
from weft.config.machine_key import KEY_FILE, read_machine_key
from weft.ledger.core.access import keys_of
from weft.machine.rotation.phases import Rotator, plan_rotation, settled_status
from weft.model.access import fingerprint
from weft.model.errors import JournalFailed, NodeBanned, WeftError
from weft.model.ids import NodeId
from weft.model.keyring import RANDOM_BYTES, Phase
from weft.runtime.command_failed import CommandFailed
from weft.testing.cluster import _SCRATCH
from weft.testing.journal_server import JOURNAL, JournalServer
from weft.testing.loop import SimulatedLoop
from weft.testing.network import CALM, Network, Weather
from weft.testing.process import Process
from weft.testing.trace import Trace

STEPS: Final = 24
_MACHINES_MAX: Final = 7
_STORM: Final = Weather(slow=0.1, slow_s_max=1.0, loss=0.05, repeat=0.05)
_IN_FLIGHT_S: Final = 2.5
"""Longer than a request's timeout. A secret that was sent before a removal has arrived by then."""
_SETTLED_S: Final = 8.0
"""Longer than the writer's lease."""


class ViolationError(AssertionError):
    """A check has failed."""


class _InterruptedError(Exception):
    """The command was killed, or its machine lost power."""


@dataclass
class _Secret:
    """What the administrator ordered when this secret was made. `listed` is None for `--yes`.

    `forced` are the keys that it listed together with --force, its own, and those listed after a rename.
    """

    step: int
    listed: set[str] | None
    forced: set[str]


@dataclass
class _Removal:
    """`is_by_other_name` holds while the machine was removed only under names that it no longer had."""

    step: int
    machines: set[str] = field(default_factory=set)
    is_by_other_name: bool = True


class _Terminal:
    """The synchronous network and clock of a command on one machine. Waiting runs the simulation."""

    def __init__(self, loop: SimulatedLoop, machine: AdministeredMachine, process: Process, ends_s: float) -> None:
        self._loop, self._machine, self._process, self._ends_s = loop, machine, process, ends_s
        self._http, self._lives = machine.http(process, lambda: machine.keyring.current), machine.lives

    def send(self, request: Request, timeout_s: float) -> Response:
        self.sleep(0)
        task = self._process.spawn(self._http.send(request, timeout_s))
        assert self._loop.run_until(task.done, timeout_s + 1)
        response: Response = task.result()
        return response

    def now_s(self) -> float:
        return self._loop.time()

    def sleep(self, duration_s: float) -> None:
        self._loop.run_for(duration_s)
        if self._loop.time() > self._ends_s or not self._machine.is_up or self._machine.lives != self._lives:
            raise _InterruptedError

    def close(self) -> None:
        pass


class Administration:
    """One seed. Every third has a single coordinator, and the others have three."""

    def __init__(self, seed: int, folder: Path, out: TextIO | None = None) -> None:
        self.seed, self.step, self.counts = seed, 0, Counter[str]()
        self.loop, self.rng, self._folder = SimulatedLoop(seed), random.Random(f"administrator {seed}"), folder
        self.trace = Trace(self.loop, out=out)
        self.network = Network(self.loop, random.Random(f"network {seed}"), self.trace.note)
        self.server = JournalServer(self.loop, self.network, self.trace.note, seed=str(seed))
        self._urls = [f"http://m{order}" for order in range(3 if seed % 3 else 1)]
        self.machines: list[AdministeredMachine] = []
        self._secrets: dict[bytes, _Secret] = {}
        self._held: dict[str, set[bytes]] = {}
        self._removed: dict[str, _Removal] = {}
        self._names_of = dict[str, set[str]]()
        self._journal_backup: tuple[list[Any], dict[str, _Removal]] | None = None
        first = self.rng.randbytes(32).hex()
        for order in range(5):
            machine = self._add()
            config.keep_secret(machine.directory, first)
            self._new_key(machine)
            machine.runs_coordinator = order < len(self._urls)
            self._given(machine)

    def run(self, steps: int = STEPS) -> Counter[str]:
        """Raises ViolationError."""
        actions: dict[Callable[[], None], int] = {
            self.remove: 4,
            self.readmit: 3,
            self.rename: 3,
            self.clone: 2,
            self.replace_key: 1,
            self.rotate: 8,
            self.restart: 1,
            self.restore_machine: 1,
            self.restore_journal: 1,
            self.check_status: 2,
            self.fault: 4,
            self.repair: 2,
        }
        try:
            self.server.start()
            for machine in self.machines:
                machine.up()
            self.loop.run_for(3)
            for self.step in range(1, steps + 1):
                (action,) = self.rng.choices(list(actions), list(actions.values()))
                self.trace.note(f"ADMIN {action.__name__}")
                self._observe()
                try:
                    action()
                except (CommandFailed, WeftError, _InterruptedError) as error:
                    self.trace.note(f"ADMIN failed: {error!r}")
                    self.counts[f"{action.__name__} failed"] += 1
                else:
                    self.counts[action.__name__] += 1
                self.loop.run_for(self.rng.choice([0.0, 0.2, 1.5, 1.5, 4.0]))
            self._observe()
        finally:
            for machine in self.machines:
                machine.down()
            self.server.kill()
            self.loop.run_for(0.0)
            self.loop.close()
        return self.counts

    def remove(self) -> None:
        """`weft node remove`, mostly by a machine's current name."""
        machine = self.rng.choice(self.machines[len(self._urls) == 1 :])
        name = machine.node_name if self.rng.random() < 0.8 else self.rng.choice(machine.names)
        with self._client(self._console()) as (client, _):
            client.remove_node(node_id=name, ban=True)
        writer = self._writer()
        is_known = (
            writer and writer.coordinator and machine.key in keys_of(writer.coordinator.writer.state, NodeId(name))
        )
        # A name that came after the current one is like a spare node: its removal says that the machine stays.
        is_spare = name != machine.node_name and name in machine.names[machine.names.index(machine.node_name) :]
        self.loop.run_for(_IN_FLIGHT_S)
        self._observe()
        if is_known and not is_spare:
            self.trace.note(f"ADMIN removed {name} of {machine.name}")
            removal = self._removed.setdefault(machine.key, _Removal(self.step))
            removal.machines.add(machine.name)
            removal.is_by_other_name &= name != machine.node_name

    def readmit(self) -> None:
        """`weft up --join` with the current secret, `weft node resume`, or `weft secret set`."""
        machine, console, how = self.rng.choice(self.machines), self._console(), self.rng.random()
        if how < 0.8 and console.keyring.phase is Phase.RETIRE:
            config.adopt_secret({}, machine.directory, console.keyring.current)
            self._given(machine)
        if how < 0.3:
            return
        self._removed.pop(machine.key, None)
        with self._client(console) as (client, _):
            if how >= 0.8:
                # A name stands for all keys that it has had.
                name = self.rng.choice(machine.names)
                self._removed = {key: one for key, one in self._removed.items() if name not in self._names_of[key]}
                client.resume_node(node_id=name)
                return
            try:
                client.check_admission(node_id=machine.node_name, key=machine.key)
            except NodeBanned:
                client.resume_node(node_id=machine.node_name, key=machine.key)
        machine.up()

    def rename(self) -> None:
        with self._stopped() as machine:
            fresh = f"{machine.name}-{self.step}"
            machine.node_name = fresh if self.rng.random() < 0.8 else self.rng.choice(machine.names)
            machine.names.append(machine.node_name)

    def clone(self) -> None:
        """A new host from a copy of another one's disk."""
        if len(self.machines) < _MACHINES_MAX:
            original = self.rng.choice(self.machines)
            copy = self._add()
            shutil.copytree(original.directory, copy.directory)
            copy.runs_coordinator = original.runs_coordinator
            self._given(copy)
            copy.up()

    def replace_key(self) -> None:
        """Delete machine.key, as the refusal of a clone advises."""
        with self._stopped() as machine:
            self._new_key(machine)

    def restart(self) -> None:
        with self._stopped():
            pass

    def restore_machine(self) -> None:
        """Put back the first backup of a data directory."""
        with self._stopped() as machine:
            shutil.rmtree(machine.directory)
            shutil.copytree(machine.directory.with_suffix(".backup"), machine.directory)

    def restore_journal(self) -> None:
        """Take a backup of the journal, or restore it. That undoes the later removals and readmissions."""
        if self._journal_backup is None:
            self._journal_backup = self.server.rows(), dict(self._removed)
            return
        (rows, removed), self._journal_backup = self._journal_backup, None
        stopped = [machine for machine in self.machines if machine.runs_coordinator and machine.is_up]
        for machine in stopped:
            machine.down()
        self.server.kill()
        self.loop.run_for(_IN_FLIGHT_S)
        self.server.disk.rows, self.server.disk.synced_count = rows, len(rows)
        self._removed = {key: one for key, one in self._removed.items() if removed.get(key) is one}
        self.server.start()
        for machine in stopped:
            machine.up()

    def rotate(self) -> None:
        """`weft secret rotate`, with --yes or --to. Faults may strike meanwhile, and the command may be killed."""
        if self.rng.random() < 0.6:
            self._prepare_rotation()
        rng, console, is_forced = self.rng, self._console(), self.rng.random() < 0.25
        share = rng.choice([0.0, 0.0, 0.6, 0.9, 0.9])
        named = {
            fingerprint(one.key) if rng.random() < 0.25 else one.node_name: one
            for one in self.machines
            if rng.random() < (share / 8 if one.key in self._removed or one.name > "m4" else share)
        }
        self.trace.note(f"ADMIN on {console.name}: --to {','.join(named)} force={is_forced}")
        keys = {name: [one for one in self.machines if fingerprint(one.key) == name] or [named[name]] for name in named}
        with self._client(console, rng.choice([math.inf] * 4 + [rng.uniform(0, 6)])) as (client, clock):
            status, keyring = settled_status(client, clock), console.keyring
            random_bytes = rng.randbytes(RANDOM_BYTES)
            plan = plan_rotation(status, keyring, console.key, console.name, list(named), random_bytes, force=is_forced)
            listed = {console.name, *(one.name for some in keys.values() for one in some)} if named else None
            forced = {console.key, *(one.key for one in named.values())} if is_forced else set()
            # A machine that is listed under its new name is wanted, although an earlier name was removed.
            forced |= {one.key for one in named.values() if self._is_only_renamed(one)}
            self._secrets.setdefault(plan.new, _Secret(self.step, listed, set())).forced |= forced
            if rng.random() < 0.3:
                self.loop.call_later(rng.uniform(0, 4), rng.choice([self.fault, self.repair]))
            key = read_machine_key(console.directory)
            assert key is not None
            first = Phase.ACCEPT if plan.begun is None else plan.begun.phase
            Rotator(client, key, keyring.current, plan.new, 10, self.trace.note, clock).run(plan.recipients, first)
        for name, machines in keys.items():
            if not is_forced and all(one.keyring.current != plan.new for one in machines):
                raise ViolationError(f"{name} was named, and is locked out without a refusal")

    def check_status(self) -> None:
        """Compare `weft status` with a write, once the faults have lasted long enough to be noticed.

        An idle cluster cannot know that its journal refuses appends, so there is a write before the status too.
        """
        console, self.network.weather = self._console(), CALM
        if self.rng.random() < 0.5:
            self.rng.choice([self.server.kill, self._fill_journal])()
        self.loop.run_for(_SETTLED_S)
        with self._client(console) as (client, terminal):
            self._write(client)
            cluster = Cluster(
                terminal, url=self._urls[0], others=self._urls[1:], secret=None, token="-", holder="", clock=terminal,
                rng=self.rng,
            )  # fmt: skip
            is_healthy = False
            with suppress(WeftError):
                is_healthy = read_status(cluster).is_writable
            self.counts[f"status {'healthy' if is_healthy else 'failing'}"] += 1
            if is_healthy and not self._write(client):
                raise ViolationError("the status is healthy, but a write fails")
        self._repair_journal()

    def fault(self) -> None:
        one, other = self.rng.sample(self.machines, 2)
        faults: list[Callable[[], None]] = [
            one.down,
            one.down,
            lambda: self.network.cut(one.name, other.name),
            lambda: self.network.cut(one.name, JOURNAL),
            lambda: setattr(self.network, "weather", _STORM),
            self.rng.choice([self.server.kill, self._fill_journal]),
        ]
        self.rng.choice(faults)()

    def repair(self) -> None:
        self.network.heal_all()
        self.network.weather = CALM
        self._repair_journal()
        for machine in self.machines:
            machine.up()

    def _is_only_renamed(self, machine: AdministeredMachine) -> bool:
        removal = self._removed.get(machine.key)
        return removal is not None and removal.is_by_other_name and removal.machines == {machine.name}

    def _prepare_rotation(self) -> None:
        """Follow the advice of earlier refusals, so that enough rotations get past them."""
        self.network.heal_all()
        self._repair_journal()
        if (writer := self._writer()) is not None and writer.key in self._removed and len(self._urls) > 1:
            writer.down()
        elif writer is None:
            self.repair()
        self.loop.run_until(lambda: self._writer() is not None, _SETTLED_S)
        self.loop.run_for(1.0)

    def _observe(self) -> None:
        """Check each secret that a machine has obtained since the last call."""
        for failure in (*self.loop.mishaps, *(one for machine in self.machines for one in machine.failures)):
            raise ViolationError(f"an unexpected exception: {failure}")
        for machine in self.machines:
            self._names_of.setdefault(machine.key, set()).update(machine.names)
        for machine in self.machines:
            for secret in set(machine.keyring.secrets) - self._held[machine.name]:
                self._held[machine.name].add(secret)
                self.counts["secrets obtained"] += 1
                order, removal = self._secrets[secret], self._removed.get(machine.key)
                # With --to and --force, the administrator overrides the refusal of a key that has several names.
                if machine.key in order.forced and len(self._names_of[machine.key]) > 1:
                    self._removed.pop(machine.key, None)
                elif removal and (machine.name in removal.machines or removal.step < order.step):
                    raise ViolationError(
                        f"{machine.name} has a removed key, and obtained the secret of step {order.step}"
                    )
                if order.listed is not None and machine.name not in order.listed:
                    raise ViolationError(f"{machine.name} was not listed, and obtained the secret of step {order.step}")

    def _add(self) -> AdministeredMachine:
        order = len(self.machines)
        directory = self._folder / f"m{order}"
        self.machines.append(
            AdministeredMachine(self.network, self.server, self._urls, directory, order=order, seed=self.seed)
        )
        return self.machines[-1]

    def _new_key(self, machine: AdministeredMachine) -> None:
        config.replace_private_file(machine.directory / KEY_FILE, self.rng.randbytes(32).hex().encode())

    def _given(self, machine: AdministeredMachine) -> None:
        """The administrator has put its secrets there. The first time, that is also its backup."""
        self._held.setdefault(machine.name, set()).update(machine.keyring.secrets)
        if not (backup := machine.directory.with_suffix(".backup")).exists():
            shutil.copytree(machine.directory, backup)

    def _writer(self) -> AdministeredMachine | None:
        terms = {one.coordinator.writer.term: one for one in self.machines if one.coordinator is not None}
        return terms[max(terms)] if terms and max(terms) else None

    def _console(self) -> AdministeredMachine:
        """Where the administrator types: mostly on the writer's machine, and never on a removed one."""
        trusted = [one for one in self.machines if one.is_up and one.runs_coordinator and one.key not in self._removed]
        if not trusted:
            raise _InterruptedError
        writer = self._writer()
        return writer if writer in trusted and self.rng.random() < 0.9 else self.rng.choice(trusted)

    @contextmanager
    def _client(self, machine: AdministeredMachine, lasts_s: float = math.inf) -> Iterator[tuple[Client, Any]]:
        process = Process(self.loop, machine.name, seed=f"{self.seed} {self.step}", clock=machine.clock)
        terminal: Any = _Terminal(self.loop, machine, process, self.loop.time() + lasts_s)
        try:
            yield Client(http=terminal, token="-", clock=terminal, chance=self.rng), terminal
        finally:
            process.kill()

    @contextmanager
    def _stopped(self, machine: AdministeredMachine | None = None) -> Iterator[AdministeredMachine]:
        machine = machine or self.rng.choice(self.machines)
        machine.down(in_order=self.rng.random() < 0.6)
        self._observe()
        yield machine
        machine.up()

    def _write(self, client: Client) -> bool:
        self.counts["writes"] += 1
        with suppress(WeftError):
            client.call("define_cache", name=f"c{self.counts['writes']}")
            return True
        return False

    def _fill_journal(self) -> None:
        async def refuse(*_: object) -> None:
            raise JournalFailed("the disk is full")

        vars(self.server)["append"] = refuse

    def _repair_journal(self) -> None:
        vars(self.server).pop("append", None)
        if self.server.process is None:
            self.server.start()


def run_seed(seed: int, out: TextIO | None = None) -> Counter[str]:
    """What happened, by kind. Raises ViolationError."""
    with tempfile.TemporaryDirectory(prefix="weft-sim-", dir=_SCRATCH) as folder:
        return Administration(seed, Path(folder), out).run()


def _try_seed(seed: int) -> Counter[str]:
    try:
        return run_seed(seed) + Counter(["seeds held"])
    except ViolationError as error:
        print(
            f"seed {seed} FAILED: {error}\n    reproduce: python -m {__spec__.name} --seed {seed} --trace", flush=True
        )
        return Counter()


def main() -> int:
    parser = argparse.ArgumentParser(description="An administrator's actions among faults, from seeds.")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run")
    parser.add_argument("--seed", type=int, default=1, help="the first of them")
    parser.add_argument("--jobs", type=int, default=1, help="processes that share the seeds")
    parser.add_argument("--trace", action="store_true", help="print every action and message of the first seed")
    flags = parser.parse_args()
    if flags.trace:
        run_seed(flags.seed, sys.stdout)
        return 0
    with multiprocessing.get_context("spawn").Pool(flags.jobs) as workers:
        counts = sum(workers.imap(_try_seed, range(flags.seed, flags.seed + flags.seeds)), Counter[str]())
    print(", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    return 0 if counts["seeds held"] == flags.seeds else 1


if __name__ == "__main__":
    sys.exit(main())
