"""Regions and objects over slow links with delay, between two machines made of network namespaces."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from harness import network
from harness.clusters import lenders
from tests.process.conftest import DEADLINE_S, PROGRAMS

pytestmark = pytest.mark.process

DELAY_MS = 5.0
LENT_MIB = 160


@pytest.fixture(scope="module")
def borrower() -> Iterator[dict[str, str]]:
    """Start two lenders at the far end, and return the environment of programs at this end."""
    with network.link(DELAY_MS), lenders(LENT_MIB, 2, network.LENDER, WEFT_TRANSPORT="") as environment:
        yield os.environ | environment


@pytest.mark.parametrize(("megabits", "size_mib", "local_mib"), [(1_000, 64, 16), (100, 16, 8)])
def test_both_replicas_keep_up(borrower: dict[str, str], megabits: int, size_mib: int, local_mib: int) -> None:
    network.limit(megabits)
    program = (sys.executable, str(PROGRAMS / "store.py"), str(size_mib), str(local_mib), "2")
    done = subprocess.run(
        network.BORROWER.command(*program),
        env=borrower,
        capture_output=True,
        text=True,
        timeout=2 * DEADLINE_S,
        check=False,
    )
    # A page that times out, or that a lender does not take in time, would be named here.
    assert (done.returncode, done.stdout, done.stderr) == (0, "right\n", "")
