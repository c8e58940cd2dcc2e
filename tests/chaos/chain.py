"""The workload `chain`: four members with the real CometBFT and two lenders, under array writers and a `weft run` job.

Each member is killed, partitioned and wiped, and clocks are set ahead and back, in an order that the seed picks, while
a thread writes to all members. At the end all machines lose power, and start with `weft up` on a busy host.
Nothing may fail, no acknowledged write may be lost, and all state digests must agree. It needs root and `cometbft`.
"""

import itertools
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event

import httpx

from harness.chain import RealChain, cometbft_path
from harness.network import SWITCH, machines, set_connected
from harness.waiting import wait_until
from tests.chaos.outage import CREATE_ON_REQUEST, DEADLINE_S, JOB_MIB, LENT_MIB, LOCAL_MIB, Outage
from tests.process.conftest import PROGRAMS

BUSY = f"import time\nend = time.monotonic() + {2 * DEADLINE_S}\nwhile time.monotonic() < end: pass"


class Chain(Outage):
    FAULTS = (
        *(f"{fault}-{number}" for fault in ("kill", "partition", "wipe") for number in range(4)),
        *(f"{direction}-{clocks}" for direction in ("ahead", "behind") for clocks in ("one", "all")),
    )

    def start(self):
        names = ("user", "l1", "l2", "m0", "m1", "m2", "m3")
        self.user, *rest = self.stack.enter_context(machines(self.folder, *names))
        self.lenders, hosts = rest[:2], rest[2:]
        self.stack.enter_context(SWITCH.entered())
        self.chain = self.stack.enter_context(RealChain(self.folder, hosts, WEFT_ENCRYPTION="on"))
        self.services += self.chain.members
        self.chain.found()
        self.chain.start()
        secret = self.chain.secret
        self.as_user = (
            "env",
            f"WEFT_SECRET={secret}",
            "WEFT_ENCRYPTION=on",
            f"WEFT_COORDINATOR={hosts[0].address}:8080",
        )
        for machine in self.lenders:
            invitation = f"{secret}@{self.rng.choice(hosts).address}"
            machine.run("env", "WEFT_DISCOVERY=off", "weft", "up", "--join", invitation, "--lend", f"{LENT_MIB}MiB")
        self.start_loads()
        self.acknowledged, self.stopping = [], Event()
        self.writing = self.stack.enter_context(ThreadPoolExecutor(1)).submit(self.write_to_all)
        self.stack.callback(self.stopping.set)

    def start_loads(self):
        self.python("import weft; weft.connect().array('shared', (2, 1 << 21), 'i4')")
        self.loads = {}
        for kind, number in (("job", JOB_MIB), ("array", 0), ("array", 1)):
            before = ("weft", "run", "--local", f"{LOCAL_MIB}MiB", "--disk", "off", "--") if kind == "job" else ()
            program = (sys.executable, str(PROGRAMS / "steady_load.py"), name := f"{kind}{number}", kind, str(number))
            self.loads[name] = self.serve(self.user, name, *self.as_user, *before, *program)
        self.creator = self.serve(self.user, "creator", *self.as_user, sys.executable, "-c", CREATE_ON_REQUEST)
        self.await_progress()
        self.incarnations = [one["incarnation"] for one in self.members()]

    def write_to_all(self):
        """The thread has inherited the switch's network."""
        for number, member in enumerate(itertools.cycle(self.chain.members)):
            if self.stopping.wait(0.05):
                return
            with suppress(httpx.TransportError):
                if member.is_ready and member.ask("/object/register", {"hash": f"o{number}", "size": 1}).is_success:
                    self.acknowledged.append(f"o{number}")

    def inflict(self, fault):
        kind, _, which = fault.partition("-")
        if kind in ("ahead", "behind"):
            # The lenders keep their clocks, and rightly refuse all grants if no member's is within an hour.
            seconds = self.rng.choice((90, 1_800) if fault == "behind-all" else (90, 1_800, 86_400))
            victims = self.rng.sample(self.chain.members, 4)
            if which == "one":
                victims = [self.rng.choice((victims[0], self.chain.writer()))]
            self.shift_clocks(victims, seconds if kind == "ahead" else -seconds)
        else:
            self.fail_member(kind, self.chain.members[int(which)])

    def shift_clocks(self, victims, seconds):
        for victim in victims:
            victim.shift_clock(seconds)
        self.create_array()
        self.await_progress()
        if len(victims) == 1:
            self.chain.await_troubles({victims[0].url: "wrong clock"})
        for victim in victims:
            victim.shift_clock(0)
        self.create_array()
        self.await_progress()
        self.chain.await_all()
        self.say(f"shifted {len(victims)} of the clocks by {seconds} s, and back")

    def fail_member(self, kind, victim):
        was_writer, began_s = victim is self.chain.writer(), time.monotonic()
        if kind == "partition":
            set_connected(victim.machine, False)
        else:
            victim.kill()
        self.create_array()
        self.say(
            f"{kind} {victim.name}{', the writer' * was_writer}; new array after {time.monotonic() - began_s:.1f} s"
        )
        self.await_progress()
        if kind == "partition":
            set_connected(victim.machine, True)
        else:
            if kind == "wipe":
                victim.wipe()
            victim.start()
        self.chain.await_all()

    def restart_all(self):
        """Each member's machine also gets a node, which cannot join until three coordinators run."""
        members = self.chain.members
        machines = [*self.lenders, *(member.machine for member in members)]
        for pid in [pid for machine in machines for pid in machine.processes()]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(machine.processes() for machine in machines))
        began_s = time.monotonic()
        busy = [self.serve(self.user, f"busy{number}", sys.executable, "-c", BUSY) for number in range(4)]
        up = ("WEFT_DISCOVERY=off", f"PATH={cometbft_path()}", "weft", "up")
        starts = [machine.start("env", *up) for machine in self.lenders]
        for member in self.rng.sample(members, len(members)):
            starts.append(member.machine.start("env", f"WEFT_DATA_DIR={member.directory}", *up, "--lend", "8MiB"))
            time.sleep(3 * self.rng.random())
        for start in starts:
            output = start.communicate(timeout=2 * DEADLINE_S)
            assert start.returncode == 0, output
        wait_until(lambda: [one["status"] for one in self.members()] == ["active"] * 6, deadline_s=DEADLINE_S)
        self.create_array()
        for process in busy:
            process.kill()
        self.say(f"restarted all machines; new array after {time.monotonic() - began_s:.1f} s")

    def check(self):
        self.stopping.set()
        self.writing.result(DEADLINE_S)
        for name, load in self.loads.items():
            load.child.stdin.close()
            status, log = load.end(DEADLINE_S)
            assert status == 0, f"{name} has failed: {log[-1000:]}"
        assert [one["incarnation"] for one in self.members()] == self.incarnations, "a lender has lost its memory"
        self.chain.agreed_state()
        self.restart_all()
        for name in self.acknowledged:
            assert self.chain.members[0].ask(f"/object/{name}").is_success, f"{name} was acknowledged, and is lost"
        assert self.acknowledged
        self.counts["acknowledged writes"] = len(self.acknowledged)
