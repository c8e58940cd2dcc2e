"""A seeded program that changes its mappings, forks and is killed reads the same bytes under `weft run` as natively."""

import os
import re
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool
from tests.process.run.test_preload import CHECKED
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


def as_natively(of_orphan: list[str]) -> list[str]:
    """An orphan's lines without the traces of lost memory.

    Each of its two threads can get SIGBUS, and one can print while the other dies. If its parent was killed during the
    fork, a file is mapped over the lost memory, and the kernel refuses MADV_WIPEONFORK (18) for files.
    """
    return [re.sub(r"^(madvise 18 of \d+ gives) -1$", r"\1 0", line) for line in of_orphan if line != "bus"]


def differences(native: dict[str, list[str]], paged: dict[str, list[str]]) -> list[str]:
    """A process may stop early only below a killed one, and only with SIGBUS. Its later children are then absent."""
    found = [f"{process} exists only when paged" for process in paged if process not in native]
    for process, expected in native.items():
        got, parts = paged.get(process, []), process.split(".")
        is_orphan = any(native[".".join(parts[:length])][-1] == "killed" for length in range(1, len(parts)))
        printed, of_parent = as_natively(got), paged.get(process.rpartition(".")[0], [])
        is_lost = printed == (expected[: len(printed)] if "bus" in got else expected)
        was_forked = len(parts) == 1 or of_parent.count("forks") > int(parts[-1])
        # A parent that got SIGBUS inside `fork` has announced a child that does not exist.
        is_absent = not got and (not was_forked or ("bus" in of_parent and as_natively(of_parent)[-1:] == ["forks"]))
        if got != expected and not (is_orphan and (is_lost or is_absent)):
            at = next(index for index, pair in enumerate(zip([*got, ""], [*expected, "."])) if pair[0] != pair[1])  # noqa: B905
            found.append(f"{process}, line {at}: {got[at : at + 1]} instead of {expected[at : at + 1]}")
    return found


def compare(pool: Pool, program: Path, folder: Path, seeds: range) -> None:
    pool.lend("large", 1024)
    loop = ("sh", "-c", LOOP, str(program), str(seeds[0]), str(seeds[-1]))
    subprocess.run([*loop, folder / "native"], check=True)
    options = ("--library", "--local", "16MiB", "--remote", "900MiB")
    job = pool.run_module("weft.cli", "run", *options, "--", *CHECKED, *loop, str(folder / "paged"))
    assert job.wait(10 * len(seeds)) == 0, job.lines
    native, paged = (lines_by_process((folder / name).read_text()) for name in ("native", "paged"))
    assert {lines[-1] for lines in native.values()} == {"exits", "killed"}
    assert differences(native, paged) == []
    assert "stays local" not in "".join(job.lines)
    assert any(lines[-1] == "bus" for lines in paged.values()), "no memory was lost, so none was evicted"


@pytest.mark.timeout(300)
def test_processes_read_what_they_read_natively(pool, program, tmp_path):
    compare(pool, program, tmp_path, range(25))


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("first", range(0, LONG_SEEDS, BATCH_SEEDS))
def test_many_seeds(pool, program, tmp_path, first):
    compare(pool, program, tmp_path, range(first, first + BATCH_SEEDS))


@pytest.mark.parametrize(
    ("parent", "child", "count"),
    [("killed", ["a", "bus"], 0), ("exits", ["a", "bus"], 1), ("killed", ["z", "bus"], 1), ("killed", ["a"], 1)],
)
def test_only_orphans_may_stop_early(parent, child, count):
    assert len(differences({"1": [parent], "1.0": ["a", "b", "exits"]}, {"1": [parent], "1.0": child})) == count


@pytest.mark.parametrize(
    ("child", "count"),
    [
        (["bus", "bus"], 0),
        (["madvise 18 of 2 gives -1", "bus", "a", "bus"], 0),
        (["madvise 18 of 2 gives 0", "bus", "z"], 1),
        (["madvise 18 of 2 gives -1", "a", "exits"], 0),
        (["madvise 18 of 2 gives -1", "a"], 1),
    ],
)
def test_lines_around_sigbus_are_compared_too(child, count):
    native = {"1": ["killed"], "1.0": ["madvise 18 of 2 gives 0", "a", "exits"]}
    assert len(differences(native, {"1": ["killed"], "1.0": child})) == count
    assert len(differences(native | {"1": ["exits"]}, {"1": ["exits"], "1.0": child})) == 1
