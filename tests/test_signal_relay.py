"""The relay's bystander. The program is this process, and signals to it are recorded instead of sent."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from weft.jobs.swap.control_group import ControlGroup
from weft.runtime import signal_relay
from weft.runtime.signal_relay import FORWARDED, SignalRelay

FROM_USER, FROM_KERNEL = 0, 128


@pytest.fixture
def forwarded(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    numbers: list[int] = []
    kill = os.kill
    monkeypatch.setattr(
        os, "kill", lambda to, number: numbers.append(number) if to == os.getpid() else kill(to, number)
    )
    before = signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)
    yield numbers
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def arrival(number: int, code: int = FROM_USER) -> signal.struct_siginfo:
    return signal.struct_siginfo((number, code, 0, 0, 0, 0, 0))


def test_each_bystander_joins_the_cgroup_and_ends_with_the_relay(forwarded: list[int], tmp_path: Path) -> None:
    members = tmp_path / "cgroup.procs"
    with closing(SignalRelay(os.getpid(), ControlGroup(tmp_path).add)) as relay:
        first = int(members.read_text())
        os.kill(first, signal.SIGTERM)
        relay.forward(arrival(signal.SIGTERM))
        second = int(members.read_text())
        assert relay.own_processes == {second} != {first}
    assert forwarded == []
    assert not Path(f"/proc/{second}").exists()


def test_signal_to_the_bystander_alone_hides_no_later_one(
    forwarded: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(SignalRelay(os.getpid())) as relay:
        (bystander,) = relay.own_processes
        events = iter([lambda: os.kill(bystander, signal.SIGTERM), lambda: signal.raise_signal(signal.SIGTERM)])
        monkeypatch.setattr(signal_relay, "_await_pending", lambda *_: next(events)())
        relay.forward(next(one for one in iter(relay.wait, None) if one.si_signo != signal.SIGCHLD))
    assert forwarded == [signal.SIGTERM]


@pytest.mark.parametrize("trouble", ["killed", "not shown"])
def test_only_kernel_signals_are_held_back_without_a_bystander(
    forwarded: list[int], monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    with closing(SignalRelay(os.getpid())) as relay:
        (bystander,) = relay.own_processes
        if trouble == "killed":
            os.kill(bystander, signal.SIGKILL)
            os.waitid(os.P_PID, bystander, os.WEXITED | os.WNOWAIT)
        else:
            monkeypatch.setattr(signal_relay, "_PENDING", re.compile(rb"no such field"))
        relay.forward(arrival(signal.SIGINT, FROM_KERNEL))
        relay.forward(arrival(signal.SIGTERM))
    assert forwarded == [signal.SIGTERM]
