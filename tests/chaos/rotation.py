"""The workload `rotation`: rotates the secret of the cluster of `outage`, and kills a process in every phase.

The victims take turns, so four rotations kill each of them in each phase: the command, the writer, a follower, and the
node of the programs' machine. These programs have no replicas, so access/test_rotation.py kills the lender.
"""

import time

from harness.waiting import wait_until
from tests.chaos.outage import DEADLINE_S, Outage
from weft import config
from weft.model.grant import http_token
from weft.model.keyring import Phase, serial_of


class Rotation(Outage):
    FAULTS = ("kill-writer", "kill-node", "kill-command", "kill-follower")

    def start(self):
        super().start()
        node = ("weft", "node", "--host", self.user.address)
        self.node = self.serve(self.user, "node", *self.as_user, *node, ready=" lending ")
        self.command = self.own(
            self.coordinators[0].service("rotate", *self.as_user, "weft", "secret", "rotate", "--yes")
        )

    def keyring(self, machine):
        return config.read_keyring(machine.home / ".local/share/weft", self.secret.encode())

    def plan(self, faults):
        for turn in range(self.sizes.rotations):
            old = self.keyring(self.user).current
            self.command.start()
            for number, phase in enumerate(Phase):
                self.await_phase(old, phase)
                time.sleep(self.rng.choice([0, 0, self.rng.random()]))
                yield (fault := faults[(turn + number) % len(faults)])
                self.say(f"{fault} in the phase {phase}")
            self.check_rotation(old)

    def inflict(self, fault):
        if (victim := {"kill-command": self.command, "kill-node": self.node}.get(fault)) is None:
            writer = self.writer()
            followers = [one for one in self.coordinators if one != writer]
            victim = self.running[writer if fault == "kill-writer" else self.rng.choice(followers)]
        victim.kill()
        victim.start()

    def await_phase(self, old, phase):
        """Return when the first machine has entered it."""

        def has_begun():
            assert self.command.child.poll() in (None, 0), "the command has failed"
            keyrings = map(self.keyring, self.all)
            return any(serial_of(one.newest) > serial_of(old) and one.phase.has_reached(phase) for one in keyrings)

        wait_until(has_begun, deadline_s=DEADLINE_S)

    def check_rotation(self, old):
        assert self.command.end(2 * DEADLINE_S)[0] == 0, "the command has failed"
        accepted = {self.keyring(machine).accepted for machine in (self.user, *self.coordinators, *self.lenders)}
        assert [len(secrets) for secrets in accepted] == [1], "the machines do not accept one and the same secret"
        assert old not in accepted.pop(), "the secret has not changed"
        for machine in self.coordinators:
            header = f"Authorization: Bearer {http_token(old)}"
            answer = machine.run("curl", "-s", "--noproxy", "*", "-H", header, "127.0.0.1:8080/regions")
            assert "BAD_TOKEN" in answer, f"{machine.name} accepts the old token: {answer[:200]}"
        self.await_progress()
        self.create_array()

    def check(self):
        self.node.child.terminate()
        self.node.end(DEADLINE_S)
        super().check()
