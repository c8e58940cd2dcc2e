"""A job gets nearly all of its cgroup, and moves no pages that it need not."""

import re
import subprocess
import sys

import pytest

from tests.process.conftest import PROGRAMS
from tests.process.run.test_failing_jobs import enter_cgroup, finish, start
from tests.process.run.test_failing_jobs import pytestmark as pytestmark
from tests.process.run.test_gate import WITHOUT_PRIVILEGES

BURSTS = ("fork", "vfork", "system", "share")


def build(name, folder):
    subprocess.run(["cc", "-O2", "-fno-builtin", "-w", PROGRAMS / f"{name}.c", "-o", folder / name], check=True)
    return str(folder / name)


@pytest.fixture
def in_cgroup(pool, cgroup_mib):
    yield from enter_cgroup(pool, cgroup_mib << 20)


@pytest.mark.parametrize(("cgroup_mib", "percent"), [(512, 85), pytest.param(8192, 95, marks=pytest.mark.long)])
def test_job_keeps_most_of_its_cgroup_resident(pool, in_cgroup, tmp_path, cgroup_mib, percent):
    job = start(pool, "", build("resident", tmp_path), str(cgroup_mib + 128), first=in_cgroup)
    (resident_mib,) = filter(str.isdigit, finish(job))
    assert int(resident_mib) * 100 >= percent * cgroup_mib


@pytest.mark.parametrize("cgroup_mib", [512])
@pytest.mark.parametrize(("filled", "burst"), [("420", "fork"), *(("640", it) for it in BURSTS)])
def test_full_cgroup_makes_room_for_what_is_not_paged(pool, in_cgroup, tmp_path, filled, burst):
    said = finish(start(pool, "", build("resident", tmp_path), filled, burst, first=in_cgroup))
    assert not any("OOM-killed" in line for line in said)


def count_pages(pool, local, *command, kinds=("evicted ones", "pages were evicted")):
    """How many pages the job has fetched, and how many it has evicted; or other counts of its summary."""
    pool.lend("large", 512)
    said = "\n".join(finish(start(pool, f"-v --local {local}", *command)))
    counts = (re.search(rf"([\d,]+) {words}", said)[1] for words in kinds)
    return [int(count.replace(",", "")) for count in counts]


def test_growing_block_is_not_fetched(pool, tmp_path):
    fetched, evicted = count_pages(pool, "32MiB", build("reallocations", tmp_path), "grow")
    assert fetched < 8 * 256 < 64 * 256 < evicted < 128 * 256


def test_loop_over_an_array_keeps_what_fits(pool):
    program = "import os\ndata = os.urandom(192 << 20)\nfor _ in range(8): data.count(0)"
    fetched, _ = count_pages(pool, "96MiB", sys.executable, "-c", program)
    # In order of arrival, each pass would fetch all of it.
    assert 8 * 96 * 256 < fetched < 8 * 160 * 256


def test_temporary_arrays_reuse_their_pages(pool):
    program = "kept = b'k' * (128 << 20)\nfor _ in range(100): len(b'x' * (12 << 20))"
    (new,) = count_pages(pool, "96MiB", sys.executable, "-c", program, kinds=["new pages"])
    assert 128 * 256 <= new < (128 + 25 * 12) * 256


def test_oldest_mappings_are_evicted_first_when_paging_starts(pool, tmp_path):
    fetched, evicted = count_pages(pool, "96MiB", build("old_mappings", tmp_path))
    assert fetched < 256 < 8 * 256 < evicted


@pytest.mark.parametrize("hidden", [WITHOUT_PRIVILEGES, "after-6.1", ""], ids=["gate", "copying", "privileged"])
def test_large_blocks_keep_their_content_as_they_are_resized(pool, tmp_path, hidden):
    pool.lend("large", 512)
    program = build("reallocations", tmp_path)
    subprocess.run([program, "habits"], check=True)
    finish(start(pool, "--local 32MiB", program, "habits", hidden=hidden))
