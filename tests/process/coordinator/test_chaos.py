"""The short form of `make chaos`: real processes, killed and restarted at random while clients write."""

import subprocess
import sys

import pytest

from harness.journal_servers import nats_program
from harness.processes import environment, run_module

pytestmark = pytest.mark.process

LIMIT_S = 320
"""Longer than the deadlines within a run that fails."""


@pytest.mark.timeout(LIMIT_S + 10)
def test_random_kills_lose_and_repeat_no_write() -> None:
    nats_program()  # Skips the test if there is none.
    command = [sys.executable, "-m", "tests.chaos", "ledger", "--seed=7", "--seconds=3"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False, env=environment())
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "tests.chaos ledger --seed=7 --seconds=3" in ended.stdout
    assert "0 acknowledged lost, 0 applied twice" in ended.stdout


@pytest.mark.parametrize("arguments", ["unknown", "cache --faults cut-network"])
def test_chaos_command_refuses_unknown_names(arguments: str) -> None:
    ended = run_module("tests.chaos", *arguments.split())
    assert (ended.returncode, arguments.split()[-1] in ended.stderr) == (2, True), ended.stderr
