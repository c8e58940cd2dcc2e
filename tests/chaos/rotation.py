"""Rotates the secret of the cluster of `outage_run`, under its programs, and kills a process in every phase.

The victims take turns, so four rotations kill each of them in each phase: the command, the writer, a follower, and the
node of the programs' machine. These programs have no replicas, so access/test_rotation.py kills the lender.

    python -m tests.chaos.rotation [--seed 7] [--rotations 4]
"""

import argparse
import random
import time

import pytest

from harness.waiting import wait_until
from tests.chaos.outage import DEADLINE_S, Scenario, staged
from weft import config
from weft.model.grant import http_token
from weft.model.keyring import Phase, serial_of

VICTIMS = ("writer", "node", "command", "follower")


class Rotations(Scenario):
    def keyring(self, machine):
        return config.read_keyring(machine.home / ".local/share/weft", self.secret.encode())

    def start_node(self):
        self.node = self.start(self.user, "node", *self.as_user, "weft", "node", "--host", self.user.address)
        assert "lending" in self.node.stdout.readline()

    def start_command(self):
        machine = self.coordinators[0]
        self.command = self.start(machine, "rotate", *self.as_user, "weft", "secret", "rotate", "--yes")

    def kill(self, victim):
        if victim in ("command", "node"):
            process, start = (self.command, self.start_command) if victim == "command" else (self.node, self.start_node)
            process.kill()
            process.wait()
            start()
            return
        writer = self.writer()
        machine = writer if victim == "writer" else self.chance.choice([one for one in self.running if one != writer])
        self.running[machine].kill()
        self.running.pop(machine).wait()
        self.start_coordinator(machine)

    def await_phase(self, old, phase):
        """Return when the first machine has entered it."""

        def has_begun():
            assert self.command.poll() in (None, 0), "the command has failed"
            keyrings = map(self.keyring, self.all)
            return any(serial_of(one.newest) > serial_of(old) and one.phase.has_reached(phase) for one in keyrings)

        wait_until(has_begun, deadline_s=DEADLINE_S)

    def rotate(self, turn):
        old = self.keyring(self.user).current
        self.start_command()
        for number, phase in enumerate(Phase):
            self.await_phase(old, phase)
            time.sleep(self.chance.choice([0, 0, self.chance.random()]))
            self.kill(victim := VICTIMS[(turn + number) % len(VICTIMS)])
            self.say(f"killed the {victim} in the phase {phase}")
        assert self.command.wait(2 * DEADLINE_S) == 0
        ((new,),) = {self.keyring(machine).accepted for machine in (self.user, *self.coordinators, *self.lenders)}
        assert new != old
        for machine in self.coordinators:
            header = f"Authorization: Bearer {http_token(old)}"
            assert "BAD_TOKEN" in machine.run("curl", "-s", "--noproxy", "*", "-H", header, "127.0.0.1:8080/regions")
        self.await_progress()
        self.create_array()


def run(seed, rotations=4):
    with staged(Rotations, seed) as scenario:
        scenario.set_up()
        scenario.start_node()
        for turn in range(rotations):
            scenario.rotate(turn)
        scenario.node.terminate()
        scenario.node.wait(DEADLINE_S)
        scenario.finish()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    parser.add_argument("--rotations", type=int, default=len(VICTIMS))
    options = parser.parse_args()
    try:
        run(options.seed, options.rotations)
    except pytest.skip.Exception as reason:
        print(f"the rotation scenario is skipped: {reason}")
