"""A program under `weft run` keeps its content when it takes the last free memory of the lenders, in odd pieces."""

import sys
from pathlib import Path

import pytest

from tests.process.conftest import DEADLINE_S, PROGRAMS, Pool
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]

PROGRAM = """
import random
blocks = [random.Random(seed).randbytes(1 << 20) for seed in range(150)]
print("wrong:", [seed for seed, block in enumerate(blocks) if block != random.Random(seed).randbytes(1 << 20)])
"""


def test_job_reserves_at_most_twice_what_it_has_evicted(pool: Pool) -> None:
    pool.lend("large", 512)
    job = pool.run_module(
        "weft.cli", "run", "--local", "100MiB", "--", sys.executable, str(PROGRAMS / "stepped_job.py")
    )
    for step in ("grow 200", "check", "check"):
        job.say(step)
        job.line_with("done", 4 * DEADLINE_S)
    assert sum(region.size_bytes for region in pool.cluster.regions()) <= 2 * 115 << 20
    job.end()


def test_read_does_not_run_past_a_region_that_ends_within_a_stripe(pool: Pool) -> None:
    # After the first region, 46 MiB are free. Half of that is 11.5 stripes.
    pool.cluster.region("taken", size="18MiB")
    options = ("--local", "96MiB", "--remote", "500MiB")
    child = pool.run_module("weft.cli", "run", *options, "--", sys.executable, "-c", PROGRAM)
    assert child.wait(4 * DEADLINE_S) == 0, child.lines
    assert "wrong: []" in child.lines
