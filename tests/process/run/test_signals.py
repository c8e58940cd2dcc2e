"""`weft run` and `weft job` deliver each signal to the program once, whoever else received it."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.waiting import DEADLINE_S, wait_until
from weft.cli.run.process_tree import descendants

pytestmark = pytest.mark.process

WRAPPERS = {
    "run": "from weft.cli.run.program import run; run(sys.argv[1:], lambda: None).exit()",
    "job": "from weft.cli.job.processes import run_command; run_command(sys.argv[1:], os.environ).exit()",
}
PROGRAM = """
import os, signal, sys
awaited = {signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGWINCH}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
if sys.argv[1:]:
    os.setpgid(0, 0)
print("ready", flush=True)
while True:
    print(signal.Signals(signal.sigwaitinfo(awaited).si_signo).name, flush=True)
"""


class Wrapped:
    """A wrapper that leads a process group, and a program that prints its signals."""

    def __init__(self, wrapper: str, *arguments: str) -> None:
        command = [sys.executable, "-c", f"import os, sys; {WRAPPERS[wrapper]}", sys.executable, "-c", PROGRAM]
        self.process = subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, text=True, process_group=0)
        self.pid = self.process.pid
        assert self.next_line() == "ready"
        wait_until(lambda: len(list(descendants(self.pid))) == 2)

    def next_line(self) -> str:
        return self.process.stdout.readline().strip()

    def further_signals(self) -> list[str]:
        """What the program receives before a SIGWINCH, which the wrapper takes last of all pending signals."""
        os.kill(self.pid, signal.SIGWINCH)
        return list(iter(self.next_line, "SIGWINCH"))

    def stop(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)
        wait_until(lambda: ") T " in Path(f"/proc/{self.pid}/stat").read_text())

    def close(self) -> None:
        os.kill(self.pid, signal.SIGCONT)
        os.kill(next(descendants(self.pid)), signal.SIGKILL)
        self.process.communicate(timeout=DEADLINE_S)


@pytest.fixture(params=WRAPPERS)
def wrapped(request: pytest.FixtureRequest) -> Iterator[Wrapped]:
    made = Wrapped(request.param)
    yield made
    made.close()


def test_signal_arrives_once_however_it_is_sent(wrapped: Wrapped) -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
        for send in (os.killpg, os.kill, os.killpg):
            send(wrapped.pid, number)
            assert (wrapped.next_line(), wrapped.further_signals()) == (number.name, [])


def test_signal_to_every_process_arrives_once(wrapped: Wrapped) -> None:
    """As from systemd. The wrapper is stopped meanwhile, so that the program has taken its signal before."""
    wrapped.stop()
    for process in (wrapped.pid, *descendants(wrapped.pid)):
        os.kill(process, signal.SIGTERM)
    assert wrapped.next_line() == "SIGTERM"
    os.kill(wrapped.pid, signal.SIGCONT)
    assert wrapped.further_signals() == []


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_program_that_left_the_group_gets_its_signals(wrapper: str) -> None:
    wrapped = Wrapped(wrapper, "own group")
    try:
        os.killpg(wrapped.pid, signal.SIGINT)
        assert (wrapped.next_line(), wrapped.further_signals()) == ("SIGINT", [])
    finally:
        wrapped.close()
