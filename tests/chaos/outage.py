"""The workload `outage`: three coordinators and four lenders, 80% full, under programs that check their data.

In an order that the seed picks, each coordinator's host is killed while it is the writer (once silently), the whole
network fails, and every lender is restarted. Nothing may fail. Every machine is told of one coordinator only. The seed
also picks the journal, the replicas and the job's mode. It needs root, and runs in network namespaces.
"""

import json
import secrets
import sys
import time

from harness.journal_servers import PostgresServer, nats_program
from harness.network import machines, set_connected
from harness.servers import LISTENING
from harness.waiting import wait_until
from tests.chaos.workload import Workload
from tests.process.conftest import PROGRAMS
from weft.model.grant import http_token

LENT_MIB, LOCAL_MIB, JOB_MIB = 128, 32, 56
DEADLINE_S = 120
FILL = f"""
import numpy, weft
cluster = weft.connect()
mib = (cluster.capacity().free_bytes >> 20) - {4 * LENT_MIB // 5}
cluster.array("filler", data=numpy.arange(mib << 17), replicas=1)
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
    print("sum:", array.sum(), flush=True)
"""


class Outage(Workload):
    FAULTS = ("kill-host-silently", *["kill-host"] * 2, "cut-network", *["restart-lender"] * 4)
    is_optional = True

    def start(self):
        self.all = self.stack.enter_context(
            machines(self.folder, "db", "user", "c1", "c2", "c3", "l1", "l2", "l3", "l4")
        )
        database, self.user, *rest = self.all
        self.coordinators, self.lenders = rest[:3], rest[3:]
        self.secret, self.journal = secrets.token_hex(32), self.start_journal(database)
        self.as_user = ("env", f"WEFT_SECRET={self.secret}", f"WEFT_COORDINATOR={self.coordinators[0].address}:8080")
        self.running = {machine: self.start_coordinator(machine) for machine in self.coordinators}
        self.loads, self.killed, self.to_restart = {}, set(), self.rng.sample(self.lenders, len(self.lenders))
        self.start_loads()

    def logs(self):
        yield from super().logs()
        for log in self.folder.glob("*/.local/share/weft/up.log"):
            yield log.relative_to(self.folder).parts[0], log.read_text()

    def serve(self, machine, name, *command, ready=""):
        service = self.own(machine.service(name, *command, ready=ready))
        service.start()
        return service

    def start_journal(self, machine):
        if self.seed % 2:
            return f"postgres://weft@{machine.address}:{self.own(PostgresServer(machine=machine)).port}/postgres"
        (machine.home / "nats.conf").write_text(
            "jetstream { store_dir: store, sync_interval: always }\nhttp_port: 8222"
        )
        self.serve(machine, "nats", nats_program(), "-c", "nats.conf")
        return f"nats://{machine.address}:4222?monitor={machine.address}:8222"

    def start_coordinator(self, machine):
        settings = (f"WEFT_SECRET={self.secret}", f"WEFT_JOURNAL={self.journal}", "WEFT_ENCRYPTION=on")
        flags = ("--host", "0.0.0.0", "--advertise", f"{machine.address}:8080")
        return self.serve(machine, machine.name, "env", *settings, "weft", "coordinator", *flags, ready=LISTENING)

    def writer(self):
        def is_writer(machine):
            token = f"Authorization: Bearer {http_token(self.secret.encode())}"
            answer = machine.try_run("curl", "-si", "--noproxy", "*", "-H", token, "127.0.0.1:8080/ready")
            return "weft-role: writer" in answer.stdout

        return wait_until(lambda: next(filter(is_writer, self.running), None) or time.sleep(0.5), deadline_s=DEADLINE_S)

    def start_loads(self):
        for machine in self.lenders:
            invitation = f"{self.secret}@{self.rng.choice(self.coordinators).address}"
            machine.run("env", "WEFT_DISCOVERY=off", "weft", "up", "--join", invitation, "--lend", f"{LENT_MIB}MiB")
        array_replicas, job_replicas = self.rng.randint(1, 2), self.rng.randint(1, 2)
        self.python(f"import weft; weft.connect().array('shared', (2, 1 << 21), 'i4', replicas={array_replicas})")
        mode = ("WEFT_RUN_GATE=on", "WEFT_HIDE_KERNEL_FEATURES=after-5.10") if self.rng.random() < 0.5 else ()
        options = ("--local", f"{LOCAL_MIB}MiB", "--replicas", str(job_replicas), "--disk", "off")
        run = (*mode, "weft", "run", *options, "--")
        loads = [("job", JOB_MIB), ("array", 0), ("array", 1), ("mapping", 0), ("dataset", 0)]
        for kind, number in loads:
            name, before = f"{kind}{number}", run if kind == "job" else ()
            program = (sys.executable, str(PROGRAMS / "steady_load.py"), name, kind, str(number))
            self.loads[name] = self.serve(self.user, name, *self.as_user, *before, *program)
        self.creator = self.serve(self.user, "creator", *self.as_user, sys.executable, "-c", CREATE_ON_REQUEST)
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
            assert self.loads[name].is_alive, f"{name} has exited: {self.loads[name].end()}"
            path = self.user.home / f"{name}.rounds"
            return path.stat().st_size if path.exists() else 0

        before = {name: rounds(name) for name in self.loads}
        stalled = lambda: [name for name in self.loads if rounds(name) < before[name] + 10]  # noqa: E731
        wait_until(lambda: not stalled(), deadline_s=DEADLINE_S, describe_failure=lambda: f"stalled: {stalled()}")

    def create_array(self):
        self.creator.current.say(secrets.token_hex(4))
        assert self.creator.current.line_with("sum: ", DEADLINE_S) == "sum: 9.0"

    def kill_coordinator(self, is_silent):
        """Those that have had their turn are stopped in order, until another one is the writer."""
        stopped = []
        while (victim := self.writer()) in self.killed:
            self.running[victim].child.terminate()
            assert self.running[victim].end(DEADLINE_S)[0] == 0
            stopped.append(victim)
        for machine in stopped:
            self.running[machine].start()
        self.create_array()
        set_connected(victim, not is_silent)
        self.running[victim].kill()
        killed_s = time.monotonic()
        self.create_array()
        self.say(f"killed {victim.name}{' silently' * is_silent}; new array after {time.monotonic() - killed_s:.1f} s")
        self.await_progress()
        assert [one["status"] for one in self.members()] == ["active"] * 4
        set_connected(victim, True)
        self.running[victim].start()
        self.killed.add(victim)

    def cut_network(self, seconds):
        is_silent = self.rng.random() < 0.5
        for machine in self.all:
            set_connected(machine, False, is_silent=is_silent)
        time.sleep(seconds)
        for machine in self.rng.sample(self.all, len(self.all)):
            set_connected(machine, True)
            time.sleep(self.rng.random())
        restored_s = time.monotonic()
        self.await_progress()
        self.say(f"the network failed for {seconds} s; all programs ran {time.monotonic() - restored_s:.1f} s later")
        self.writer()
        wait_until(lambda: [one["status"] for one in self.members()] == ["active"] * 4, deadline_s=DEADLINE_S)

    def restart_lender(self, machine):
        assert "kept its lent memory" in machine.run("weft", "up", "--restart")
        self.say(f"restarted {machine.name}")
        self.await_progress()

    def inflict(self, fault):
        if fault == "cut-network":
            self.cut_network(self.sizes.outage_s)
        elif fault == "restart-lender":
            self.restart_lender(self.to_restart.pop())
        else:
            self.kill_coordinator(is_silent=fault == "kill-host-silently")

    def check(self):
        for name, load in self.loads.items():
            load.child.stdin.close()
            status, log = load.end(DEADLINE_S)
            assert status == 0, f"{name} has failed: {log[-1000:]}"
        self.python(CHECK_FILLER)
        assert [one["incarnation"] for one in self.members()] == self.incarnations, "a lender has lost its memory"
        if "cut-network" in self.counts:
            said = self.loads[f"job{JOB_MIB}"].log
            assert "the job waits" in said, said
            assert "exceed" not in said, said
        self.say("no program failed, and no byte was wrong")
