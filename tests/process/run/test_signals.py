"""`weft run` and `weft job` deliver each signal to the program once, whoever else received it."""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.waiting import DEADLINE_S, wait_until
from weft.jobs.process_tree import descendants

pytestmark = pytest.mark.process

WRAPPERS = {
    "run": "from weft.jobs.program import run; run(sys.argv[1:], lambda: None).exit()",
    "job": "from weft.jobs.slurm.processes import run_command; run_command(sys.argv[1:], os.environ).exit()",
}
PROGRAM = """
import os, signal, sys
awaited = signal.valid_signals() - {signal.SIGCONT}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
if sys.argv[1:]:
    os.setpgid(0, 0)
print("ready", flush=True)
while True:
    arrived = signal.sigwaitinfo(awaited)
    print(signal.Signals(arrived.si_signo).name, *[arrived.si_status] * (arrived.si_code < 0), flush=True)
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
        """What the program receives before a SIGRTMAX, which the wrapper takes last of all pending signals."""
        os.kill(self.pid, signal.SIGRTMAX)
        return list(iter(self.next_line, "SIGRTMAX"))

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


def test_every_catchable_signal_arrives_once(wrapped: Wrapped) -> None:
    numbers = set(signal.Signals) - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT, signal.SIGRTMAX}
    for send in (os.kill, os.killpg):
        for number in sorted(numbers):
            send(wrapped.pid, number)
            assert wrapped.next_line() == number.name
        assert wrapped.further_signals() == []


def test_real_time_signals_keep_their_count_and_values(wrapped: Wrapped) -> None:
    for send in (os.kill, os.killpg):
        for _ in range(20):
            send(wrapped.pid, signal.SIGRTMIN)
        assert wrapped.further_signals() == ["SIGRTMIN"] * 20
    for value in range(3):
        ctypes.CDLL(None).sigqueue(wrapped.pid, signal.SIGRTMIN, ctypes.c_long(value))
    assert wrapped.further_signals() == ["SIGRTMIN 0", "SIGRTMIN 1", "SIGRTMIN 2"]


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize(
    ("send", "number", "status"),
    [(os.killpg, signal.SIGINT, -signal.SIGINT), (os.kill, signal.SIGINT, 130), (os.killpg, signal.SIGTERM, 143)],
)
def test_wrapper_dies_only_of_a_sigint_to_the_group(wrapper: str, send, number: int, status: int) -> None:
    program = ["env", "--default-signal", "sh", "-c", "echo; exec sleep 300"]
    command = [sys.executable, "-c", f"import os, sys; {WRAPPERS[wrapper]}", *program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, process_group=0) as process:
        process.stdout.readline()
        wait_until(lambda: len(list(descendants(process.pid))) == 2)
        send(process.pid, number)
        assert process.wait(DEADLINE_S) == status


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
