"""A seeded program that changes its mappings, forks and is killed reads the same bytes under `weft run` as natively."""

import os
import subprocess
from collections import defaultdict
from itertools import zip_longest
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool
from tests.process.run.test_preload import pytestmark as pytestmark

LONG_SEEDS = int(os.environ.get("FORK_SEEDS", "2000"))
BATCH_SEEDS = 100
# The pipe ends when the last process of a seed has.
LOOP = 'for seed in $(seq $1 $2); do "$0" $seed | cat; done >"$3" 2>"$3.errors"'


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    built = tmp_path_factory.mktemp("forks") / "random_forks"
    subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-pthread", PROGRAMS / "random_forks.c", "-o", built], check=True)
    return built


def lines_by_process(output: str) -> dict[str, list[str]]:
    found = defaultdict(list)
    for line in output.splitlines():
        process, _, text = line.partition(" ")
        found[process].append(text)
    return found


def differences(native: dict[str, list[str]], paged: dict[str, list[str]]) -> list[str]:
    """Every process must print its native lines, also below a killed one."""
    found = [f"{process} exists only when paged" for process in paged if process not in native]
    for process, expected in native.items():
        if (got := paged.get(process, [])) != expected:
            at = next(index for index, pair in enumerate(zip_longest(got, expected)) if pair[0] != pair[1])
            found.append(f"{process}, line {at}: {got[at : at + 1]} instead of {expected[at : at + 1]}")
    return found


def compare(pool: Pool, program: Path, folder: Path, seeds: range) -> None:
    pool.lend("large", 1024)
    loop = ("sh", "-c", LOOP, str(program), str(seeds[0]), str(seeds[-1]))
    subprocess.run([*loop, folder / "native"], check=True)
    options = ("-v", "--library", "--local", "16MiB", "--remote", "900MiB")
    job = pool.run_module("weft.cli", "run", *options, "--", *loop, str(folder / "paged"))
    assert job.wait(10 * len(seeds)) == 0, job.lines
    native, paged = (lines_by_process((folder / name).read_text()) for name in ("native", "paged"))
    assert {lines[-1] for lines in native.values()} == {"exits", "killed"}
    assert differences(native, paged) == []
    assert "stays local" not in "".join(job.lines)
    assert "pages were evicted" in "".join(job.lines)
    assert any(lines[-1] == "killed" and f"{process}.0" in paged for process, lines in paged.items()), "no orphan"


@pytest.mark.timeout(300)
def test_processes_read_what_they_read_natively(pool, program, tmp_path):
    compare(pool, program, tmp_path, range(25))


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("first", range(0, LONG_SEEDS, BATCH_SEEDS))
def test_many_seeds(pool, program, tmp_path, first):
    compare(pool, program, tmp_path, range(first, first + BATCH_SEEDS))
