"""`weft run --local` is a limit, also for forked children, and its advice holds."""

import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.prerequisites import needs_namespaces
from tests.process.conftest import DEADLINE_S, PROGRAMS, lines_of_program
from weft.jobs.process_tree import descendants
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]


@pytest.fixture(scope="module")
def spender(tmp_path_factory):
    path = tmp_path_factory.mktemp("spender") / "spender"
    subprocess.run(["cc", "-O2", "-pthread", PROGRAMS / "spender.c", "-o", path], check=True)
    return str(path)


@pytest.fixture
def large_pool(pool):
    pool.lend("large", 512)
    return pool


def run(pool, *arguments):
    child = pool.run_module("weft.cli", "run", *arguments)
    assert child.wait(4 * DEADLINE_S) == 0, child.lines
    return lines_of_program(child)


@pytest.mark.parametrize(
    "habit",
    [
        "reuse",
        "populates",
        *(f"populates-{how}" for how in ("later", "huge-pages", "in-pieces")),
        "bursts",
        "forks-first",
        *(f"child-{what}" for what in ("reads", "writes", "frees", "has-hole")),
    ],
)
def test_limit_holds_without_a_warning(large_pool, spender, habit):
    *warnings, peak_mib = run(large_pool, "--local", "48MiB", "--remote", "600MiB", "--", spender, habit, "192")
    assert warnings == []
    # Without the limit it is 192.
    assert int(peak_mib) <= 1.1 * 48 + 64


@needs_namespaces
def test_unprivileged_program_with_many_threads_may_fork_until_it_evicts(large_pool, spender):
    job = ("setpriv", "--bounding-set=-all", "--inh-caps=-all", spender, "forks-before-burst", "192")
    [peak_mib] = run(large_pool, "--local", "48MiB", "--remote", "600MiB", "--", *job)
    assert int(peak_mib) <= 1.1 * 48 + 64


def anonymous_mib(ancestor):
    """Of all processes below one. A page that several of them share counts once."""
    # Listed first: a fork between two reads would count the parent's pages in full, and then half of them again.
    processes, kib = list(descendants(ancestor)), 0
    for process in processes:
        with suppress(OSError, IndexError):
            kib += int(Path(f"/proc/{process}/smaps_rollup").read_text().partition("Pss_Anon:")[2].split()[0])
    return kib >> 10


@needs_namespaces
@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("children", [1, 4])
def test_limit_holds_for_parent_and_children_together(pool, children):
    pool.lend("huge", 5120)
    job = (sys.executable, str(PROGRAMS / "rewrites_beside_children.py"), "1536", str(children))
    child = pool.run_module("weft.cli", "run", "--local", "1GiB", "--remote", "5GiB", "--", *job)
    peak_mib = 0
    while child.process.poll() is None:
        peak_mib = max(peak_mib, anonymous_mib(child.process.pid))
        time.sleep(0.05)
    assert child.wait(DEADLINE_S) == 0, child.lines
    assert lines_of_program(child) == []
    # Each further process has its own stacks and metadata.
    assert 900 <= peak_mib <= 1.1 * 1024 + 64 + 16 * (children - 1)


@needs_namespaces
def test_several_children_evict_shared_pages_and_store_them_once(pool):
    pool.lend("large", 896)
    job = (sys.executable, str(PROGRAMS / "rewrites_beside_children.py"), "192", "6")
    # A copy for each child would not fit.
    assert run(pool, "--local", "128MiB", "--remote", "832MiB", "--", *job) == []


@needs_namespaces
def test_copies_on_write_that_exceed_the_limit_are_reported(pool, spender, tmp_path):
    pool.lend("large", 1280)
    job = ("env", f"UNTIL={tmp_path / 'reported'}", spender, "children-copy", "192")
    child = pool.run_module("weft.cli", "run", "--local", "128MiB", "--remote", "1200MiB", "--", *job)
    child.line_with("limit is exceeded: pages shared by a fork are copied on write faster", 4 * DEADLINE_S)
    (tmp_path / "reported").touch()
    assert child.wait(4 * DEADLINE_S) == 0, child.lines


def test_limit_holds_for_many_medium_processes(large_pool, spender):
    job = f"for each in $(seq 12); do LINGER_S=120 {spender} holds 20 & done; wait"
    child = large_pool.run_module("weft.cli", "run", "--local", "96MiB", "--remote", "500MiB", "--", "sh", "-c", job)

    def sleepers():
        assert anonymous_mib(child.pid) <= 1.1 * 96 + 32
        return sum("nanosleep" in wait_channel(process) for process in descendants(child.pid))

    wait_until(lambda: sleepers() == 12, deadline_s=4 * DEADLINE_S)
    assert lines_of_program(child) == []


def wait_channel(process):
    with suppress(OSError):
        return Path(f"/proc/{process}/wchan").read_text()
    return ""


def extents_on(pool, node):
    extents = (
        extent for region in pool.cluster.regions() for band in region.info.layout.bands for extent in band.extents
    )
    return sum(replica.node_id == node for extent in extents for replica in extent.replicas)


@needs_namespaces
def test_limit_holds_for_a_child_while_a_lender_is_drained(large_pool, spender, tmp_path):
    """The drained lender refuses writes from when it releases an extent until the program has the next layout."""
    until = tmp_path / "drained"
    job = ("env", f"UNTIL={until}", spender, "child-churns", "192")
    child = large_pool.run_module("weft.cli", "run", "--local", "48MiB", "--remote", "600MiB", "--", *job)
    child.line_with("churning", 4 * DEADLINE_S)
    large_pool.lend("other", 640)
    assert large_pool.command("node", "drain", "large").exit_code == 0
    held = extents_on(large_pool, "large")
    assert held > 0
    while held:
        wait_until(lambda held=held: extents_on(large_pool, "large") < held, deadline_s=4 * DEADLINE_S)
        # As on a busy machine, `weft run` passes the next layout on late.
        child.process.send_signal(signal.SIGSTOP)
        time.sleep(1.5)
        held = extents_on(large_pool, "large")
        child.process.send_signal(signal.SIGCONT)
    until.touch()
    assert child.wait(4 * DEADLINE_S) == 0, child.lines
    *said, peak_mib = lines_of_program(child)
    assert said == ["churning"]
    assert int(peak_mib) <= 1.1 * 48 + 64


@needs_namespaces
@pytest.mark.parametrize("habit", ["child-unshares", "thread-forks"])
def test_child_may_rely_on_having_one_thread(pool, spender, habit):
    if habit == "child-unshares" and subprocess.run([spender, habit, "1"], capture_output=True, check=False).returncode:
        pytest.skip("user namespaces are not allowed here")
    assert len(run(pool, "--local", "16MiB", "--remote", "100MiB", "--", spender, habit, "32")) == 1


@needs_namespaces
def test_child_that_cannot_evict_keeps_its_pages_and_says_why(pool, spender):
    lines = run(pool, "--local", "16MiB", "--remote", "104MiB", "--", spender, "child-writes", "96")
    assert any("the local memory limit is exceeded" in line and "--remote" in line for line in lines)


@needs_namespaces
def test_limit_holds_for_a_child_whose_parent_has_exited(pool, spender):
    job = f"{spender} parent-exits 96 | cat"
    [peak_mib] = run(pool, "--local", "16MiB", "--remote", "120MiB", "--", "sh", "-c", job)
    assert int(peak_mib) <= 24


def test_full_cluster_is_named_as_the_cause(pool, spender):
    mibs = str((pool.cluster.capacity().free_bytes >> 20) + 96)
    lines = run(pool, "--local", "16MiB", "--remote", "2GiB", "--", spender, "holds", mibs)
    assert len(lines) == 2, lines
    assert "the local memory limit is exceeded: the other machines are full" in lines[0]


def test_limit_above_the_memory_of_the_machine_is_lowered(pool):
    [warning] = run(pool, "--local", "512TiB", "--", "true")
    assert re.fullmatch(r"weft: --local is 512.0 TiB, but this machine or cgroup has .*; using .*", warning)


def test_advised_limit_holds_the_program(pool, spender):
    job = ("--remote", "100MiB", "--", spender, "reuse", "64")
    said = "\n".join(run(pool, "-v", "--local", "16MiB", *job))
    found = re.search(r"stalled on memory for (\d+)% of its .* peak was ([\d.]+) MiB, and `--local (\w+)`", said)
    assert found, said
    assert 0 < int(found[1]) <= 100
    assert 64 <= float(found[2]) <= 80
    assert "evicted" not in "\n".join(run(pool, "-v", "--local", found[3], *job))
