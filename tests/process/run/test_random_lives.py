"""`weft run` against the kernel: seeded trees of processes print their native lines and have their native statuses."""

import os
import subprocess

import pytest

from tests.process.conftest import PROGRAMS
from tests.process.run.test_gate import WITHOUT_PRIVILEGES
from tests.process.run.test_gate import pytestmark as of_gate
from tests.process.run.test_random_forks import differences, lines_by_process
from weft.config.cluster_variables import COORDINATOR

pytestmark = [*of_gate, pytest.mark.timeout(1200)]

FIRST_SEED = int(os.environ.get("SEED") or 0)
LONG_SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS") or 1000))
BATCH_SEEDS = 50
LOCAL = {"fits": "64GiB", "pages": "16MiB"}
# The pipe ends when the last process of a seed has. The loop stops at the first seed that hangs.
LOOP = """
for seed in $(seq $1 $2); do
    timeout -s KILL 90 sh -c '{ "$0" $1 $1 $2; echo "$1 status $?"; } 2>&1 | cat' "$0" $seed $3 || break
done >"$4" </dev/null
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    built, sources = tmp_path_factory.mktemp("lives") / "lives", set((PROGRAMS / "lives").glob("*.c"))
    compile_, plugin = ["cc", "-O1", "-Wall", "-Werror", "-pthread"], PROGRAMS / "lives/plugin.c"
    subprocess.run([*compile_, "-shared", "-fPIC", plugin, "-o", f"{built}.so"], check=True)
    subprocess.run([*compile_, "-rdynamic", *sources - {plugin}, "-ldl", "-lrt", "-o", built], check=True)
    return built


def compare(pool, program, folder, seeds, jobs):
    """Each job is a key of `LOCAL`, and the kernel features to hide."""
    pool.lend("large", 1024)
    loop = ["sh", "-c", LOOP, str(program), str(seeds[0]), str(seeds[-1])]
    # A child of the same kind of parent inherits the same signals and limits.
    execute = ["-c", "import subprocess, sys; subprocess.run(sys.argv[1:], check=True)"]
    assert pool.crew.start("native", *execute, *loop, "native", str(folder / "native")).wait(900) == 0
    native = lines_by_process((folder / "native").read_text())
    assert all(native[str(seed)][-1].startswith("status") for seed in seeds)
    assert [line for lines in native.values() for line in lines if "FAILED" in line] == []
    for size, hidden in jobs:
        run = ["run", "-v", "--library", "--local", LOCAL[size], "--remote", "900MiB", "--"]
        settings = {"WEFT_HIDE_KERNEL_FEATURES": hidden, COORDINATOR: pool.url}
        job = pool.crew.start("job", "-m", "weft.cli", *run, *loop, "loaded", str(folder / "job"), environment=settings)
        assert job.wait(900) == 0, job.lines
        assert differences(native, lines_by_process((folder / "job").read_text())) == [], (size, hidden)
        assert ("pages were evicted" in "".join(job.lines)) == (size == "pages"), job.lines


INHERITED = os.environ.get("WEFT_HIDE_KERNEL_FEATURES", "")
GATED = [("fits", WITHOUT_PRIVILEGES), ("pages", WITHOUT_PRIVILEGES), ("pages", f"after-6.1,{WITHOUT_PRIVILEGES}")]


def test_processes_live_as_they_do_natively(pool, program, tmp_path):
    compare(pool, program, tmp_path, range(20), [*GATED[:2], ("pages", INHERITED)])


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, len(LONG_SEEDS), BATCH_SEEDS))
def test_many_seeds_with_both_eviction_methods(pool, program, tmp_path, first):
    """An ordinary user has the gate in all of these. With the privilege, the last also runs without it."""
    privileged = [("pages", INHERITED)] * (os.geteuid() == 0)
    compare(pool, program, tmp_path, LONG_SEEDS[first : first + BATCH_SEEDS], GATED + privileged)
