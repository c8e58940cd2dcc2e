"""The short form of `make chaos`: real processes, killed and restarted at random while clients write."""

import pytest

from harness.processes import run_module
from tests.chaos.driver import run
from tests.chaos.ledger import Ledger
from tests.chaos.workload import Sizes

pytestmark = pytest.mark.process


@pytest.mark.timeout(320)
def test_random_kills_lose_and_repeat_no_write() -> None:
    assert run(Ledger, 7, Sizes(seconds=3))["acknowledged"] > 0


@pytest.mark.parametrize("arguments", ["unknown", "cache --faults cut-network"])
def test_chaos_command_refuses_unknown_names(arguments: str) -> None:
    ended = run_module("tests.chaos", *arguments.split())
    assert (ended.returncode, arguments.split()[-1] in ended.stderr) == (2, True), ended.stderr
