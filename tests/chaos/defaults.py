"""The workload `defaults`: an ordinary user's programs on four machines, none of which passes an option to Weft.

Overlapping writers of arrays, a flushing writer of a region, appenders to one object and a shared range run while one
machine at a time is killed, stopped or frozen, and the coordinator starts on a wrong directory. No acknowledged named
data may be lost, and an array without writers must not change. It needs root to create the machines.
"""

import os
import secrets
import signal
import sys
from contextlib import suppress

from harness.machines import Machine
from harness.network import switch
from harness.processes import ROOT, Service
from harness.waiting import wait_until
from tests.chaos.workload import Workload
from tests.process.conftest import PROGRAMS
from tests.process.ordinary_user import as_ordinary_user, reveal

_DEADLINE_S = 180
_ROLES = (("busy", 0), ("busy", 1), ("busy", 2), ("flusher", 0), ("appender", 0), ("appender", 1))


class Defaults(Workload):
    FAULTS = ("kill-machine", "kill-machine", "stop-machine", "freeze-machine", "kill-writers", "wrong-directory")

    def start(self) -> None:
        self.folder.chmod(0o777)
        self.hosts = [Machine(name, number, self.folder) for number, name in enumerate(("ada", "bob", "cyd", "dee"), 1)]
        self.stack.enter_context(switch(self.hosts))
        self.settings = f"WEFT_SECRET={secrets.token_hex(32)}", f"WEFT_COORDINATOR={self.hosts[0].address}:8080"
        self.coordinator = self.coordinator_on("right")
        self.coordinator.start()
        self.nodes = {host: self.node_on(host, host.name) for host in self.hosts}
        for node in self.nodes.values():
            node.start()
        self.run("create")
        self.workers = {role: self.program(self.hosts[turn % 4], *role) for turn, role in enumerate(_ROLES)}

    def as_user(self, host: Machine, *arguments: str) -> tuple[str, ...]:
        user = as_ordinary_user(may_serve_faults=False, has_own_network=False, first=reveal([ROOT]))
        directory = f"WEFT_DATA_DIR={self.folder / host.name}"
        return (*user, "env", "-C", str(self.folder), *self.settings, directory, sys.executable, "-u", *arguments)

    def coordinator_on(self, directory: str) -> Service:
        flags = ("-m", "weft.coordinator", "--host", "0.0.0.0", "--data-dir", directory)
        return self.own(self.hosts[0].service(directory, *self.as_user(self.hosts[0], *flags), ready="listening on"))

    def node_on(self, host: Machine, name: str) -> Service:
        flags = ("-m", "weft.agent", "--name", name, "--lend", "96MiB")
        return self.own(host.service(name, *self.as_user(host, *flags), ready=f"weft node {name} lending"))

    def program(self, host: Machine, role: str, number: int) -> Service:
        command = self.as_user(host, str(PROGRAMS / "with_defaults.py"), role, str(number))
        return self.own(host.service(f"{role}{number}", *command))

    def run(self, role: str, host: Machine | None = None, meanwhile=lambda: None) -> str:
        program = self.program(host or self.hosts[1], role, 0)
        program.launch()
        self.wait(lambda: meanwhile() or not program.is_alive)
        status, output = program.end()
        assert status == 0, f"{role}: {output[-2000:]}"
        self.services.remove(program)
        return output

    def wait(self, condition, failure: str = "") -> None:
        def holds() -> bool:
            for service in self.services:
                assert "WRONG" not in service.log, f"{service.name}: {service.log[-500:]}"
            return condition()

        wait_until(holds, deadline_s=_DEADLINE_S, describe_failure=lambda: failure)

    def acknowledged(self, role: str, number: int) -> int:
        path = self.folder / f"{role}{number}.record"
        return path.read_text().count("done") if path.exists() else 0

    def await_progress(self) -> None:
        """Start the programs that have ended, and wait until each has had another write acknowledged."""
        before = {role: self.acknowledged(*role) for role in _ROLES}

        def have_written() -> bool:
            for worker in self.workers.values():
                worker.launch()
            return all(self.acknowledged(*role) > count for role, count in before.items())

        self.wait(have_written)

    def await_repair(self, host: Machine | None = None) -> None:
        """A killed flusher is started again first, because copies of its region wait for it."""
        self.run("repaired", host, meanwhile=self.workers["flusher", 0].launch)

    def disturb_quiet_array(self) -> str:
        """Kill its overlapping writers in the middle of their writes, and return its digest."""
        writers = [self.program(host, "quiet", number) for number, host in enumerate(self.rng.sample(self.hosts, 2))]
        for writer in writers:
            writer.launch()
        self.wait(lambda: all("written" in writer.log for writer in writers))
        for writer in writers:
            writer.kill()
            self.services.remove(writer)
        return self.run("digest")

    def is_done(self, elapsed_s: float) -> bool:
        return elapsed_s >= self.sizes.seconds

    def inflict(self, fault: str) -> None:
        victim = self.rng.choice(self.hosts)
        self.say(f"{fault}, {victim.name}")
        others = [host for host in self.hosts if host != victim]
        (self.folder / "stop").unlink(missing_ok=True)
        members = [self.program(host, "member", number) for number, host in enumerate(self.rng.sample(others, 2))]
        for member in members:
            member.launch()
        self.await_progress()
        self.await_counting(members)
        digest = self.disturb_quiet_array()
        getattr(self, fault.replace("-", "_"))(victim, others[0])
        self.await_repair()
        self.await_progress()
        assert self.run("digest") == digest, "an array has changed without a write"
        self.await_counting(members)
        (self.folder / "stop").touch()
        for member in members:
            assert member.end(_DEADLINE_S)[0] == 0, member.log[-2000:]
            self.services.remove(member)

    def await_counting(self, members: list[Service]) -> None:
        before = [member.log[-100:] for member in members]

        def have_counted() -> bool:
            assert all(member.is_alive for member in members), [member.log[-2000:] for member in members]
            return all(
                "counted" in (now := one.log[-100:]) and now != old for one, old in zip(members, before, strict=True)
            )

        self.wait(have_counted, "a member of the range never sees the write of the other")

    def kill_machine(self, victim: Machine, _: Machine) -> None:
        for process in victim.processes():
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        self.wait(lambda: not victim.processes())
        self.nodes[victim].end()
        if victim == self.hosts[0]:
            self.coordinator.end()
            self.coordinator.start()
        self.nodes[victim].start()

    def stop_machine(self, victim: Machine, _: Machine) -> None:
        self.nodes[victim].child.terminate()
        status, log = self.nodes[victim].end(_DEADLINE_S)
        assert status == 0, log[-2000:]
        self.nodes[victim].start()

    def freeze_machine(self, victim: Machine, other: Machine) -> None:
        self.nodes[victim].child.send_signal(signal.SIGSTOP)
        try:
            self.await_progress()
            self.await_repair(other)
        finally:
            self.nodes[victim].child.send_signal(signal.SIGCONT)

    def kill_writers(self, *_: Machine) -> None:
        for worker in self.workers.values():
            worker.kill()

    def wrong_directory(self, victim: Machine, _: Machine) -> None:
        """A new node founds another cluster there. The appenders pause, because that one would take their lines."""
        for number in (0, 1):
            self.workers["appender", number].kill()
        noticed = {node: node.log.count("different cluster") for node in self.nodes.values()}
        wrong, founder = self.coordinator_on(f"wrong{self.counts.total()}"), self.node_on(victim, "eve")
        self.coordinator.kill()
        wrong.start()
        founder.start()
        self.wait(lambda: all(node.log.count("different cluster") > count for node, count in noticed.items()))
        founder.kill()
        wrong.kill()
        self.coordinator.start()

    def check(self) -> None:
        self.kill_writers()
        self.run("check")
        self.wait(lambda: True)
        self.counts["acknowledged writes"] = sum(self.acknowledged(*role) for role in _ROLES)
