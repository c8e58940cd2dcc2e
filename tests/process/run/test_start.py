"""`weft run` shares the job's cgroup, so each module that it loads costs the job memory as well as time."""

import sys
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.client.test_start import UNUSED_BY_CLIENTS
from tests.process.conftest import DEADLINE_S, Pool
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR
from weft.jobs.disk import Disk
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]

UNUSED = UNUSED_BY_CLIENTS | {"rich", "weft.jobs.swap.launch"}
CLIENT = {"concurrent.futures", "httpx", "logging", "ssl", "weft.api.regions", "weft.api.routes", "weft.client"}
WITH_DELAY = """
from weft.cli.__main__ import main
from weft.jobs.supervision import cluster_link
cluster_link._DELAY_S = 3600
main()
"""
"""`weft run`, for which every job is short, however busy the machine is."""


@pytest.fixture
def disk(tmp_path: Path) -> tuple[str, str]:
    if (found := Disk([tmp_path])).find_space() is None:
        pytest.skip(found.describe_lack())
    return "--disk", str(tmp_path)


def modules_of_short_job(pool: Pool, *options: str) -> set[str]:
    arguments = ("run", "--coordinator", pool.url, *options, "--", "true")
    child = pool.crew.start("run", "-X", "importtime", "-c", WITH_DELAY, *arguments)

    assert child.wait(DEADLINE_S) == 0
    imported = {line.rpartition("|")[2].strip() for line in child.lines}
    assert "weft.jobs.supervision.supervisor" in imported
    return imported


def start_with_wrong_token(crew: Crew, *arguments: str) -> Child:
    url = start_coordinator(crew, {"WEFT_TOKENS": "the-token-of-this-cluster"})
    settings = {COORDINATOR: url, "WEFT_TOKENS": "not-a-token-of-this-cluster"}
    return crew.start("run", "-m", "weft.cli", "run", *arguments, environment=settings)


@pytest.mark.parametrize("options", [(), ("--remote", "0")], ids=["cluster", "alone"])
def test_short_job_does_not_load_the_client(pool: Pool, disk: tuple[str, str], options: tuple[str, ...]) -> None:
    assert modules_of_short_job(pool, *disk, *options) & (UNUSED | CLIENT) == set()


def test_job_that_asks_its_cluster_loads_no_unused_module(pool: Pool) -> None:
    assert modules_of_short_job(pool, "--disk", "off") & UNUSED == set()


def test_job_that_pages_at_once_uses_its_lenders(pool: Pool, disk: tuple[str, str]) -> None:
    program = "import os; data = os.urandom(48 << 20); print('filled', flush=True); input()"
    arguments = ("run", "--coordinator", pool.url, *disk, "--local", "24MiB", "--", sys.executable, "-c", program)
    child = pool.crew.start("run", "-c", WITH_DELAY, *arguments)

    child.line_with("filled", DEADLINE_S)
    wait_until(pool.cluster.regions, deadline_s=DEADLINE_S)

    child.say("")
    assert child.wait(DEADLINE_S) == 0


ALLOCATE = """
import ctypes, os
libc = ctypes.CDLL(None)
libc.malloc.restype, libc.malloc.argtypes = ctypes.c_void_p, [ctypes.c_size_t]
local, disk = (int(word.rstrip("+")) for word in os.environ["WEFT_RUN"].split()[2:4])
native = sum(int(line.split()[1]) << 10 for line in open("/proc/meminfo") if line.startswith(("MemTotal", "SwapTotal")))
print("granted:", [bool(libc.malloc(4 * (local + disk + (mib << 20)) + native)) for mib in (128, 16_384)])
"""


@pytest.mark.skipif(Path("/proc/sys/vm/overcommit_memory").read_text() != "0\n", reason="needs the default overcommit")
def test_largest_allocation_counts_the_pool_although_the_job_started_first(pool: Pool, disk: tuple[str, str]) -> None:
    pool.lend("large", 512)
    arguments = ("run", "--coordinator", pool.url, *disk, "--local", "24MiB", "--", sys.executable, "-c", ALLOCATE)
    child = pool.crew.start("run", "-m", "weft.cli", *arguments)

    assert child.line_with("granted:", DEADLINE_S) == "granted: [True, False]"
    assert child.wait(DEADLINE_S) == 0


def test_wrong_token_is_reported_while_the_job_runs(crew: Crew, disk: tuple[str, str]) -> None:
    child = start_with_wrong_token(crew, *disk, "--", "head", "-n1")

    assert "token" in child.line_with("the job cannot use its cluster", DEADLINE_S)

    child.say("")
    assert child.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("options", ["-v", "--remote 64MiB", "--replicas 2", "--disk off"])
def test_job_that_counts_on_its_cluster_does_not_start_with_a_wrong_token(
    crew: Crew, disk: tuple[str, str], options: str
) -> None:
    child = start_with_wrong_token(crew, *disk, *options.split(), "--", "echo", "started")

    assert child.wait(DEADLINE_S) == 1
    assert "token" in child.lines[-1]
    assert "started" not in child.lines


def test_invalid_setting_stops_the_job_before_it_starts(pool: Pool, disk: tuple[str, str]) -> None:
    settings = {COORDINATOR: pool.url, "WEFT_COMPRESSION": "perhaps"}
    child = pool.crew.start("run", "-m", "weft.cli", "run", *disk, "--", "echo", "started", environment=settings)

    assert child.wait(DEADLINE_S) == 1
    [refusal] = child.lines
    assert "WEFT_COMPRESSION" in refusal
