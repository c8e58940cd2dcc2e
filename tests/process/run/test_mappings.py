"""`weft run` pages private anonymous memory however a program gets it, and returns remote memory that is freed."""

import subprocess
import sys

import pytest

from harness.waiting import wait_until
from tests.prerequisites import needs_namespaces
from tests.process.conftest import PROGRAMS
from tests.process.run.test_failing_jobs import finish, start
from tests.process.run.test_failing_jobs import pytestmark as pytestmark
from tests.process.run.test_gate import natively
from tests.process.run.test_preload import WHOLE_S

in_each_mode = pytest.mark.parametrize(
    "hidden",
    ["", "privileges,after-6.1", *(pytest.param(one, marks=pytest.mark.long) for one in ("privileges", "after-5.10"))],
)


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    path = tmp_path_factory.mktemp("mappings") / "mappings"
    subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-pthread", PROGRAMS / "mappings.c", "-o", path], check=True)
    return str(path)


@in_each_mode
@pytest.mark.parametrize("kind", ["small", "committed", "protected", "sbrk", "static", "grown", "races"])
def test_memory_is_paged_and_keeps_its_content(pool, program, kind, hidden):
    [peak_mib] = finish(start(pool, "--local 16MiB --remote 120MiB", program, kind, hidden=hidden))
    assert int(peak_mib) <= 28


@in_each_mode
@pytest.mark.parametrize("kind", ["raw-races", "stopped-child"])
def test_content_survives_where_the_limit_may_not_hold(pool, program, kind, hidden):
    lines = finish(start(pool, "--local 16MiB --remote 120MiB", program, kind, hidden=hidden))
    [peak_mib] = [line for line in lines if "limit is exceeded" not in line]
    assert int(peak_mib) < 64


@in_each_mode
def test_changes_of_evicted_memory_behave_natively(pool, tmp_path, hidden):
    path = tmp_path / "address_space"
    subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-pthread", PROGRAMS / "address_space.c", "-o", path], check=True)
    each = ("sh", "-c", 'for name in $("$0"); do echo $name $("$0" $name); done', str(path))
    native = natively(*each)
    assert {line.partition(" ")[2] for line in native} == {"right"}
    pool.lend("large", 512)
    lines = finish(start(pool, "--local 16MiB --remote 400MiB", *each, hidden=hidden))
    assert [line for line in lines if not line.startswith("weft:")] == native


@needs_namespaces
def test_job_is_paged_with_the_proc_of_an_outer_pid_namespace(pool, program):
    job = start(pool, "--local 16MiB --remote 120MiB", program, "small", first='set -- unshare --pid --kill-child "$@"')
    assert int(finish(job)[-1]) <= 28


def test_freed_memory_returns_to_the_pool(pool):
    pool.lend("large", 512)
    code = "import os; data = os.urandom(1 << 20) * 200; input('full\\n'); del data; input()"
    job = start(pool, "--local 32MiB --remote 500MiB", sys.executable, "-uc", code)

    def remote_mib():
        return sum(region.size_bytes for region in pool.cluster.regions()) >> 20

    job.line_with("full", WHOLE_S)
    assert remote_mib() > 160
    job.say("")
    wait_until(lambda: remote_mib() <= 128, deadline_s=WHOLE_S)
    job.say("")
    finish(job)
