"""Screens that are drawn again and again, in a real terminal."""

import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS, Pool
from tests.terminal import Terminal
from weft.config.cluster_variables import COORDINATOR
from weft.jobs.unservable_programs import find_obstacle

pytestmark = pytest.mark.skipif(shutil.which("tmux") is None, reason="no tmux here: apt-get install tmux")


@pytest.fixture
def top(pool: Pool) -> Iterator[Terminal]:
    command = shlex.join([sys.executable, "-m", "weft.cli", "top"])
    terminal = Terminal(command, **{COORDINATOR: pool.url, "WEFT_SECRET": pool.secret})
    yield terminal
    terminal.close()


def test_top_draws_one_readable_screen(pool: Pool, top: Terminal) -> None:
    wait_until(lambda: any("machines online" in line for line in top.lines))
    pool.lend("late-one")
    wait_until(lambda: any("late-one" in line for line in top.lines))
    lines = top.lines
    assert "machines online" in lines[0]
    assert sum("machines online" in line for line in lines) == 1
    assert not any(code in line for line in lines for code in ("[0m", "[1m", "[?25l", "[32m"))


@pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"no weft run: {obstacle}")
def test_top_shows_a_job_of_two_processes_as_one_row(pool, top):
    pool.lend("large", 512)
    both = '"$@" & "$@"; wait'
    program = ("sh", "-c", both, "-", "python3", str(PROGRAMS / "growing.py"), "40", "hold")
    job = pool.run_module("weft.cli", "run", "--library", "--local", "32MiB", "--", *program)
    job.line_with("again whole", 2 * DEADLINE_S)
    wait_until(lambda: len(pool.cluster.regions()) > 1, deadline_s=DEADLINE_S)
    row = re.compile(r"sh +32\.0 MiB +[\d.]+ MiB +[\d.]+ \w+ +[\d.]+ MiB +[1-9]\d*%")
    wait_until(lambda: any(map(row.fullmatch, map(str.rstrip, top.lines))), deadline_s=DEADLINE_S)
    assert [line.split()[0] for line in top.lines if line.startswith(("sh ", "run/"))] == ["sh"]
    job.end()
    wait_until(lambda: not any(line.startswith("sh ") for line in top.lines), deadline_s=DEADLINE_S)
