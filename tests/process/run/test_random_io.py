"""The gate against the kernel: seeded I/O from several threads and processes gives its native results."""

import os
import subprocess

import pytest

from tests.process.conftest import PROGRAMS
from tests.process.run.test_gate import natively, output_of
from tests.process.run.test_gate import pytestmark as of_gate

pytestmark = [*of_gate, pytest.mark.timeout(900)]

FIRST_SEED = int(os.environ.get("SEED") or 0)
LONG_SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS") or 1000))
BATCH_SEEDS = 125


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    built = tmp_path_factory.mktemp("io") / "random_io"
    subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-pthread", PROGRAMS / "random_io.c", "-o", built], check=True)
    return built


def compare(pool, program, seeds, hidden=""):
    pool.lend("large", 512)
    command = ["env", f"--chdir={program.parent}", str(program), str(seeds[0]), str(len(seeds))]
    native = natively(*command)
    assert len(native) == len(seeds)
    # Forked writers can exceed so small a limit.
    gated = [line for line in output_of(pool, *command, hidden=hidden) if "limit is exceeded" not in line]
    assert gated == native, "\n".join(sorted(set(gated) ^ set(native)))


def test_random_io_gives_native_results(pool, program):
    compare(pool, program, range(60))


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, len(LONG_SEEDS), BATCH_SEEDS))
def test_many_seeds_with_both_eviction_methods(pool, program, first):
    compare(pool, program, LONG_SEEDS[first : first + BATCH_SEEDS], "after-6.1" if first // BATCH_SEEDS % 2 else "")
