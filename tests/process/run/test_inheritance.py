"""The program inherits what it would without a wrapper, and limits end `weft run` with a message."""

import subprocess
import sys

import pytest

from harness.waiting import DEADLINE_S
from tests.process.run.test_local_limit import pytestmark as of_library
from tests.process.run.test_signals import WRAPPERS

pytestmark = of_library

RUN = (sys.executable, "-m", "weft.cli", "run", "--remote", "0")
JOB = (sys.executable, "-c", f"import os, sys; {WRAPPERS['job']}")
SIGNALS = "env --ignore-signal=CHLD,INT,HUP,TERM,TSTP --block-signal=USR1,RTMIN"


def run(script: str, *command: str) -> "subprocess.CompletedProcess[str]":
    shell = ["bash", "-c", f'{script} "$@"', "bash", *command]
    return subprocess.run(shell, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


@pytest.mark.parametrize("wrapper", [RUN, JOB], ids=["run", "job"])
def test_signals_limits_and_status_are_the_native_ones(wrapper: tuple[str, ...]) -> None:
    script = f"ulimit -Sn 100 -Sv 4000000 -Sf 9000; exec {SIGNALS}"
    show = ("grep", "-hE", "^(Sig(Blk|Ign)|Max)", "/proc/self/status", "/proc/self/limits", "/missing")
    native, wrapped = run(script, *show), run(script, *wrapper, *show)
    assert (wrapped.returncode, wrapped.stdout) == (2, native.stdout)


@pytest.mark.parametrize("wrapper", [RUN, JOB], ids=["run", "job"])
def test_descriptors_stay_open_or_closed(wrapper: tuple[str, ...]) -> None:
    show = ("sh", "-c", "for n in 0 1 2 3 4 5 6 7; do [ -e /proc/$$/fd/$n ] && echo $n; done")
    assert run("exec <&- 2>&- 7</dev/null", *wrapper, *show).stdout.split() == ["1", "7"]


@pytest.mark.parametrize("limit", ["-n 8", "-n 32", "-n 36", "-n 79", "-v 45000", "-d 25000"])
def test_hard_limit_is_named(limit: str) -> None:
    done = run(f"ulimit {limit}; exec", *RUN, "true")
    flag, value = limit.split()
    assert done.returncode != 0
    assert f"`ulimit {flag}` (now {value})" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(
    "script",
    [
        "ulimit -n 80; exec",
        "ulimit -Sn 8 -Sv 200000 -Sf 0; exec",
        "cd $(mktemp -d); rmdir $PWD; exec",
        "exec env -u HOME TMPDIR=/missing",
    ],
)
def test_job_runs_in_unusual_conditions(script: str) -> None:
    done = run(script, *RUN, "true")
    assert (done.returncode, done.stderr) == (0, "")


def test_full_standard_error_does_not_change_the_status() -> None:
    assert run("exec 2>/dev/full", *RUN, "-v", "sh", "-c", "exit 3").returncode == 3
