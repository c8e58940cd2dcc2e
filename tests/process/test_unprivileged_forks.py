"""`fork` under `weft run` for a user whose only privilege is access to /dev/userfaultfd."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.process.conftest import PROGRAMS
from tests.process.ordinary_user import HOME, as_ordinary_user
from tests.process.test_preload import pytestmark as of_preload
from tests.process.test_random_forks import differences, lines_by_process
from weft.cli.demo.cluster import OWN_SETTINGS

pytestmark = [
    *of_preload,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user"),
]

# Runs a command natively, and then with LOCAL_MIB or half of its peak memory local. The user has their own cluster.
BOTH = """
import os, resource, subprocess, sys
import weft.cli.demo.cluster as demo
from weft.cli.demo.crew import Crew
native = subprocess.run(sys.argv[1:], stdout=subprocess.PIPE, check=True).stdout
local = os.environ.get("LOCAL_MIB") or resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 11
with Crew({"WEFT_SECRET": "s" * 32}) as crew:
    os.environ.update(WEFT_SECRET="s" * 32, WEFT_COORDINATOR=demo.start_coordinator(crew))
    demo.start_node(crew, "a", os.environ["WEFT_COORDINATOR"], 1 << 30)
    run = [sys.executable, "-m", "weft.cli", "run", "-v", "--local", f"{local}MiB", "--remote", "900MiB", "--"]
    paged = subprocess.run([*run, *sys.argv[1:]], stdout=subprocess.PIPE, check=True).stdout
sys.stdout.buffer.write(native + b"\\0" + paged)
"""
POOL = """
import hashlib, multiprocessing, random
data = [random.Random(seed).randbytes(1 << 20) for seed in range(96)]
def digest(index):
    data[index - 1] = None
    return hashlib.sha256(data[index] or b"").hexdigest()
with multiprocessing.get_context("fork").Pool(3) as pool:
    print(pool.map(digest, range(0, 96, 2)), [hashlib.sha256(each).hexdigest() for each in data])
"""
MCLAPPLY = """
set.seed(1); parts <- lapply(1:24, function(i) runif(1e6))
cat(unlist(parallel::mclapply(parts, function(x) sum(sort(x) * seq_along(x)), mc.cores = 3)), system("echo shell"))
"""


def run_both(*command: str, **settings: str) -> tuple[str, str, str]:
    """Return the native output, the paged output, and the messages."""
    environment = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS} | settings
    done = subprocess.run(
        [*as_ordinary_user(may_serve_faults=True), sys.executable, "-c", BOTH, *command],
        env=environment | {"WEFT_DATA_DIR": HOME},
        capture_output=True,
        text=True,
        timeout=580,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "pages were evicted" in done.stderr
    native, paged = done.stdout.split("\0")
    return native, paged, done.stderr


def compare(*command: str) -> str:
    native, paged, messages = run_both(*command)
    assert paged == native != ""
    assert "SIGBUS" not in messages
    return native


def test_multiprocessing_pool():
    compare(sys.executable, "-c", POOL)


@pytest.mark.parametrize("seeds", [4, pytest.param(100, marks=pytest.mark.long)])
def test_random_forks(seeds):
    """Each seed maps at least 42 MiB, so less than half of it is local."""
    loop = f'cc -O2 -pthread "$0" -o forks && for seed in $(seq {seeds}); do ./forks $seed 3 | cat; done'
    native, paged, messages = run_both("sh", "-c", loop, str(PROGRAMS / "random_forks.c"), LOCAL_MIB="20")
    assert {line.split()[0].partition(".")[0] for line in native.splitlines()} == set(map(str, range(1, seeds + 1)))
    assert differences(lines_by_process(native), lines_by_process(paged)) == []
    assert "stays local" not in messages


@pytest.mark.long
@pytest.mark.skipif(shutil.which("Rscript") is None, reason="R is not installed")
def test_mclapply():
    compare("Rscript", "-e", MCLAPPLY)


@pytest.mark.long
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="Redis is not installed")
def test_redis_saves_a_snapshot_during_writes():
    before, saved = compare("bash", str(PROGRAMS / "redis_snapshot.sh")).split()
    assert saved == before
