"""Three coordinators and four lenders, 80% full, under programs that check their data. Nothing may fail.

In an order that the seed picks, each coordinator's host is killed while it is the writer (once silently), the whole
network fails, and every lender is restarted. Every machine is told of one coordinator only. The seed also picks the
journal, the replicas and the job's mode. It needs root, and runs in network namespaces.

    python -m tests.chaos.outage [--seed 7] [--seeds 10] [--outage 120]
"""

import argparse
import json
import random
import secrets
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from harness.journal_servers import PostgresServer, nats_program
from harness.network import machines, set_connected
from harness.waiting import wait_until
from tests.process.conftest import PROGRAMS
from weft.model.grant import http_token

LENT_MIB, LOCAL_MIB, JOB_MIB = 128, 32, 56
DEADLINE_S = 120
FILL = f"""
import numpy, weft
cluster = weft.connect()
mib = (cluster.capacity().free_bytes >> 20) - {4 * LENT_MIB // 5}
cluster.array("filler", data=numpy.arange(mib << 17))
"""
CHECK_FILLER = """
import numpy, weft
filler = weft.connect().array("filler")
assert (filler[:] == numpy.arange(len(filler))).all()
"""
CREATE_ON_REQUEST = """
import sys, weft
cluster = weft.connect(timeout=100)
for line in sys.stdin:
    array = cluster.array(line.strip(), shape=9, temporary=True)
    array[:] = 1
    print(array.sum(), flush=True)
"""


class Scenario:
    def __init__(self, stack, folder, seed):
        self.stack, self.seed, self.chance, self.began_s = stack, seed, random.Random(seed), time.monotonic()
        self.all = stack.enter_context(machines(folder, "db", "user", "c1", "c2", "c3", "l1", "l2", "l3", "l4"))
        database, self.user, *rest = self.all
        self.coordinators, self.lenders = rest[:3], rest[3:]
        self.secret, self.journal = secrets.token_hex(32), self.start_journal(database)
        self.as_user = ("env", f"WEFT_SECRET={self.secret}", f"WEFT_COORDINATOR={self.coordinators[0].address}:8080")
        self.running, self.loads, self.killed = {}, {}, set()

    def say(self, line):
        print(f"seed {self.seed}, {time.monotonic() - self.began_s:3.0f} s: {line}", flush=True)

    def start(self, machine, name, *command):
        process = self.stack.enter_context(machine.start("sh", "-c", f'exec "$@" 2>>{name}.log', "sh", *command))
        self.stack.callback(process.kill)
        return process

    def start_journal(self, machine):
        if self.seed % 2:
            server = self.stack.enter_context(PostgresServer(machine=machine))
            return f"postgres://weft@{machine.address}:{server.port}/postgres"
        (machine.home / "nats.conf").write_text("jetstream { store_dir: store, sync_interval: always }")
        self.start(machine, "nats", nats_program(), "-c", "nats.conf")
        return f"nats://{machine.address}:4222"

    def start_coordinator(self, machine):
        settings = (f"WEFT_SECRET={self.secret}", f"WEFT_JOURNAL={self.journal}", "WEFT_ENCRYPTION=on")
        flags = ("--host", "0.0.0.0", "--advertise", f"{machine.address}:8080")
        self.running[machine] = self.start(machine, "coordinator", "env", *settings, "weft", "coordinator", *flags)
        assert "listening" in self.running[machine].stdout.readline()

    def writer(self):
        def is_writer(machine):
            token = f"Authorization: Bearer {http_token(self.secret.encode())}"
            answer = machine.try_run("curl", "-si", "--noproxy", "*", "-H", token, "127.0.0.1:8080/ready")
            return "weft-role: writer" in answer.stdout

        return wait_until(lambda: next(filter(is_writer, self.running), None) or time.sleep(0.5), deadline_s=DEADLINE_S)

    def set_up(self):
        for machine in self.coordinators:
            self.start_coordinator(machine)
        for machine in self.lenders:
            invitation = f"{self.secret}@{self.chance.choice(self.coordinators).address}"
            machine.run("env", "WEFT_DISCOVERY=off", "weft", "up", "--join", invitation, "--lend", f"{LENT_MIB}MiB")
        array_replicas, job_replicas = self.chance.randint(1, 2), self.chance.randint(1, 2)
        self.python(f"import weft; weft.connect().array('shared', (2, 1 << 21), 'i4', replicas={array_replicas})")
        mode = ("WEFT_RUN_GATE=on", "WEFT_HIDE_KERNEL_FEATURES=after-5.10") if self.chance.random() < 0.5 else ()
        run = (*mode, "weft", "run", "--local", f"{LOCAL_MIB}MiB", "--replicas", str(job_replicas), "--")
        loads = [("job", JOB_MIB), ("array", 0), ("array", 1), ("mapping", 0), ("dataset", 0)]
        for kind, number in loads:
            name, before = f"{kind}{number}", run if kind == "job" else ()
            program = (sys.executable, str(PROGRAMS / "steady_load.py"), name, kind, str(number))
            self.loads[name] = self.start(self.user, name, *self.as_user, *before, *program)
        self.creator = self.start(self.user, "creator", *self.as_user, sys.executable, "-c", CREATE_ON_REQUEST)
        self.await_progress()
        self.python(FILL)
        while (used := self.used_share()) < 0.8:  # An extent that was migrating was counted twice.
            self.python(f"import weft; weft.connect().region('padding-{time.monotonic_ns()}', size='2MiB')")
        self.incarnations = [one["incarnation"] for one in self.members()]
        kind = self.journal.partition(":")[0]
        self.say(f"{kind}, {used:.0%} full, replicas {array_replicas} and {job_replicas}, gate {bool(mode)}")

    def used_share(self):
        members = self.members()
        return 1 - sum(one["free_bytes"] for one in members) / sum(one["lend_bytes"] for one in members)

    def python(self, program):
        return self.user.run(*self.as_user, sys.executable, "-c", program)

    def members(self):
        program = "import msgspec, weft; print(msgspec.json.encode(weft.connect().describe().members).decode())"
        return json.loads(self.python(program))

    def await_progress(self):
        def rounds(name):
            assert self.loads[name].poll() is None, f"{name} has exited with {self.loads[name].returncode}"
            path = self.user.home / f"{name}.rounds"
            return path.stat().st_size if path.exists() else 0

        before = {name: rounds(name) for name in self.loads}
        stalled = lambda: [name for name in self.loads if rounds(name) < before[name] + 10]  # noqa: E731
        wait_until(lambda: not stalled(), deadline_s=DEADLINE_S, describe_failure=lambda: f"stalled: {stalled()}")

    def create_array(self):
        print(secrets.token_hex(4), file=self.creator.stdin, flush=True)
        assert self.creator.stdout.readline() == "9.0\n"

    def kill_coordinator(self, is_silent):
        """Those that have had their turn are stopped in order, until another one is the writer."""
        stopped = []
        while (victim := self.writer()) in self.killed:
            self.running[victim].terminate()
            assert self.running.pop(victim).wait(DEADLINE_S) == 0
            stopped.append(victim)
        for machine in stopped:
            self.start_coordinator(machine)
        self.create_array()
        set_connected(victim, not is_silent)
        self.running.pop(victim).kill()
        killed_s = time.monotonic()
        self.create_array()
        self.say(f"killed {victim.name}{' silently' * is_silent}; new array after {time.monotonic() - killed_s:.1f} s")
        self.await_progress()
        assert [one["status"] for one in self.members()] == ["active"] * 4
        set_connected(victim, True)
        self.start_coordinator(victim)
        self.killed.add(victim)

    def cut_network(self, seconds):
        is_silent = self.chance.random() < 0.5
        for machine in self.all:
            set_connected(machine, False, is_silent=is_silent)
        time.sleep(seconds)
        for machine in self.chance.sample(self.all, len(self.all)):
            set_connected(machine, True)
            time.sleep(self.chance.random())
        restored_s = time.monotonic()
        self.await_progress()
        self.say(f"the network failed for {seconds} s; all programs ran {time.monotonic() - restored_s:.1f} s later")
        self.writer()
        wait_until(lambda: [one["status"] for one in self.members()] == ["active"] * 4, deadline_s=DEADLINE_S)

    def restart_lender(self, machine):
        assert "kept its lent memory" in machine.run("weft", "up", "--restart")
        self.say(f"restarted {machine.name}")
        self.await_progress()

    def play(self, outage_s, kills):
        self.set_up()
        steps = [partial(self.kill_coordinator, is_silent=turn == 0) for turn in range(kills)]
        steps += [partial(self.cut_network, outage_s), *(partial(self.restart_lender, one) for one in self.lenders)]
        for step in self.chance.sample(steps, len(steps)):
            step()
        self.finish()
        said = (self.user.home / f"job{JOB_MIB}.log").read_text()
        assert "the job waits" in said
        assert "exceed" not in said

    def finish(self):
        for name, load in self.loads.items():
            load.stdin.close()
            assert load.wait(DEADLINE_S) == 0, f"{name} has failed"
        self.python(CHECK_FILLER)
        assert [one["incarnation"] for one in self.members()] == self.incarnations
        self.say("no program failed, and no byte was wrong")


def run(seed, outage_s=120, kills=3):
    with staged(Scenario, seed) as scenario:
        scenario.play(outage_s, kills)


@contextmanager
def staged(kind, seed):
    """A scenario whose logs are printed if it fails."""
    with tempfile.TemporaryDirectory(prefix="weft-outage-") as folder, ExitStack() as stack:
        try:
            yield kind(stack, Path(folder), seed)
        except (AssertionError, OSError, subprocess.SubprocessError):
            for log in sorted([*Path(folder).glob("*/*.log"), *Path(folder).glob("*/.local/share/weft/up.log")]):
                print(f"--- {log.relative_to(folder)}", *log.read_text().splitlines()[-15:], sep="\n")
            raise


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--outage", type=int, default=120)
    options = parser.parse_args()
    try:
        for seed in range(options.seed, options.seed + options.seeds):
            run(seed, options.outage)
    except pytest.skip.Exception as reason:
        print(f"the outage scenario is skipped: {reason}")
