"""The relay's bystander. The program is this process, and signals to it are recorded instead of sent."""

import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from weft.cli.run.control_group import ControlGroup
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
