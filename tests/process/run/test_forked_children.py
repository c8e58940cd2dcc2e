"""Forks under `weft run`: killed parents, advice, many children, and what the pager's threads may touch meanwhile."""

import ctypes
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool, lines_of_program
from tests.process.run.test_preload import WHOLE_S, start
from tests.process.run.test_preload import pytestmark as pytestmark
from weft.jobs.process_tree import descendants
from weft.jobs.unservable_programs import needs_gate
from weft.runtime.command_failed import CommandFailed

ANNOUNCED = ("env", f"WEFT_HIDE_KERNEL_FEATURES=fork,{os.environ.get('WEFT_HIDE_KERNEL_FEATURES', '')}")
"""Precedes a program whose forks the kernel is not to report, as for an ordinary user."""
WORKERS = """
import multiprocessing
def work(text):
    worker = multiprocessing.get_context("fork").Process(target=print, args=(text,))
    worker.start()
    worker.join()
work("before")
import numpy
data = numpy.ones(64 << 20, "u1")
work("after")
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    folder = tmp_path_factory.mktemp("families")
    library = "void while_loading(void); __attribute__((constructor)) static void begin(void) { while_loading(); }"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", folder / "library"], input=library.encode(), check=True)
    flags = ["-O1", "-Wall", "-Werror", "-pthread", "-rdynamic"]
    subprocess.run(["cc", *flags, PROGRAMS / "families.c", "-ldl", "-o", folder / "families"], check=True)
    return str(folder / "families")


def output_of(pool: Pool, *command: str) -> list[str]:
    job = start(pool, *command)
    assert job.wait(WHOLE_S) == 0, job.lines
    return lines_of_program(job)


@pytest.mark.parametrize(
    "what", ["wipe", "early-handler", "dontfork", "constructor", "memory-file", "c-library", "gap"]
)
def test_program_sees_what_it_would_natively(pool, program, what):
    assert output_of(pool, program, what, str(Path(program).with_name("library"))) == ["right"]


def test_first_allocation_does_not_wait_for_the_loader(pool, program, tmp_path):
    built = tmp_path / "first"
    subprocess.run(["cc", "-pthread", "-rdynamic", PROGRAMS / "first_allocation.c", "-ldl", "-o", built], check=True)
    assert output_of(pool, str(built), str(Path(program).with_name("library"))) == ["right"]


@pytest.mark.parametrize("what", ["signals", "paged-stack", "early-paged-stack", "paged-forker"])
def test_thread_may_fault_inside_the_library(pool, program, what):
    assert output_of(pool, program, what) == ["right"]


@pytest.mark.parametrize("forks", [(), ANNOUNCED], ids=["reported", "announced"])
def test_program_forks_with_as_many_files_as_its_soft_limit_allows(pool, program, forks):
    assert output_of(pool, *forks, program, "no-free-descriptor") == ["right"]


@pytest.mark.parametrize("forks", [(), ANNOUNCED], ids=["reported", "announced"])
def test_fork_returns_when_the_child_has_joined(pool, program, forks):
    assert output_of(pool, *forks, program, "child-has-joined") == ["right"]


@pytest.mark.parametrize("forks", [(), ANNOUNCED], ids=["reported", "announced"])
def test_handler_of_a_signal_that_arrives_during_fork_may_fork(pool, program, forks):
    assert output_of(pool, *forks, program, "signal-in-fork") == ["right"]


@pytest.mark.parametrize(("what", "runs"), [("killed", 1), ("killed-at-once", 12)])
def test_child_of_a_killed_parent_keeps_its_memory(pool, program, what, runs):
    lines = output_of(pool, "sh", "-c", f"for run in $(seq {runs}); do ({program} {what} &) | cat; done")
    assert lines == ["right"] * runs


@pytest.mark.parametrize(
    ("forks", "kind"), [((), ()), (ANNOUNCED, ()), ((), ("raw",))], ids=["fork", "announced", "clone"]
)
def test_child_dies_with_a_message_when_weft_run_is_killed(pool, program, forks, kind):
    """The output is complete only once the child has closed it."""
    job = start(pool, *forks, program, "supervisor-killed", *kind)
    assert job.wait(WHOLE_S) == -signal.SIGKILL
    assert any("paged memory is lost" in line for line in job.lines), job.lines
    # The gate gives the child of a raw `clone` all of its memory, so that may finish first.
    assert all(line.startswith("weft:") or (kind and needs_gate() and line == "right") for line in job.lines), job.lines


def test_child_of_a_raw_clone_never_reads_zeros(pool, program):
    lines = output_of(pool, program, "raw-clone")
    # The gate ends paging instead. A child that is served has no eviction thread, so it exceeds the limit.
    cause = "it uses `clone`" if needs_gate() else "cannot be evicted"
    assert [line for line in lines if cause not in line] == ["right"]
    assert needs_gate() <= len(lines) - 1 <= 1


def test_failed_forks_leave_no_threads_behind(pool, program):
    assert output_of(pool, *ANNOUNCED, program, "failed-forks") == ["right"]


@pytest.mark.skipif(needs_gate(), reason="the gate ends paging instead")
@pytest.mark.parametrize("forks", [(), ANNOUNCED], ids=["reported", "announced"])
def test_fork_without_handlers_gives_the_child_an_evictor_or_fails(pool, program, forks):
    if not hasattr(ctypes.CDLL(None), "_Fork"):
        pytest.skip("needs glibc 2.34")
    refusal, *rest = output_of(pool, *forks, program, "without-handlers")
    assert ("cannot call `_Fork`" in refusal, "call `fork`" in refusal, rest) == (True, True, ["right"])


def test_exit_handlers_keep_the_userfaultfd_after_the_evictor_has_exited(pool, program):
    assert output_of(pool, program, "last-thread-exits") == ["right"]


def skip_without_namespaces():
    if subprocess.run(["unshare", "--user", "--pid", "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user may not create namespaces")


@pytest.mark.parametrize("how", ["exit", "unshare"])
def test_process_without_evictor_and_descriptors_dies_with_weft_run_and_its_watchdog(pool, program, how):
    if how == "unshare":
        skip_without_namespaces()
    job = start(pool, program, "without-evictor", how)
    job.line_with("closed", WHOLE_S)
    [watchdog] = [pid for pid in descendants(job.pid) if "$NOTICE" in Path(f"/proc/{pid}/cmdline").read_text()]
    os.kill(watchdog, signal.SIGKILL)
    job.kill()
    with suppress(CommandFailed):
        job.say("read")
    # This also waits until the child has closed the output.
    assert job.wait(WHOLE_S) == -signal.SIGKILL
    assert [line for line in job.lines if "weft:" not in line] == ["closed"]


def test_process_without_evictor_survives_its_exec(pool, program):
    skip_without_namespaces()
    assert [line for line in output_of(pool, program, "without-evictor", "exec") if "weft:" not in line] == ["right"]


def test_process_with_evicted_memory_is_stopped_if_its_evictor_cannot_rejoin(pool, program):
    lines = output_of(pool, program, "nested-sandbox")
    if "no namespace" in lines:
        pytest.skip("this user may not create namespaces")
    assert "cannot rejoin its job" in lines[0]
    assert lines[1:] == ["status 125", "right"]


@pytest.mark.parametrize("forks", [(), ANNOUNCED], ids=["reported", "announced"])
def test_fork_is_refused_where_the_child_could_not_reach_the_pager(pool, program, forks):
    lines = output_of(pool, *forks, program, "other-network")
    if "no namespace" in lines:
        pytest.skip("this user may not create namespaces")
    assert "from another network namespace" in lines[0]
    assert (lines.count("refused"), lines.count("bus"), lines[-1]) == (1, 0, "right")


@pytest.mark.skipif(needs_gate(), reason="the gate keeps the records of all threads resident")
def test_child_is_killed_if_the_c_library_has_touched_an_evicted_page(pool, program):
    job = start(pool, *ANNOUNCED, program, "unknown-thread")
    assert job.wait(WHOLE_S) == 1, job.lines
    assert "the C library has touched its evicted memory" in lines_of_program(job)[0]


def test_children_are_not_limited_by_the_soft_limit_of_files(pool, program):
    assert output_of(pool, "sh", "-c", f"ulimit -Sn 128; exec {program} many 60")[-1:] == ["right"]


@pytest.mark.long
@pytest.mark.timeout(400)
def test_hundreds_of_children_are_served(pool, program):
    job = start(pool, "sh", "-c", f"ulimit -Sn 1024; exec {program} many 300")
    assert (job.wait(360), "right" in job.lines, "refused" in job.lines) == (0, True, False), job.lines


def test_fork_is_refused_at_the_hard_limit_of_files(pool, program):
    warning, *rest = output_of(pool, "sh", "-c", f"prlimit --nofile=128 --pid $PPID; exec {program} many 60")
    assert ("cannot fork" in warning, "`ulimit -Hn`" in warning, rest) == (True, True, ["refused", "right"])


def test_workers_start_after_numpy_was_imported(pool):
    assert output_of(pool, sys.executable, "-uc", WORKERS) == ["before", "after"]


@pytest.mark.parametrize("restarts", [True, pytest.param(False, marks=pytest.mark.long)])
def test_lost_memory_is_reported_once_and_delays_no_exit(pool, program, restarts):
    job = start(pool, "sh", "-c", f"{{ {program} leave; echo parent exited; }} | cat")
    job.line_with("filled", WHOLE_S)
    for name in ("a", "b"):
        pool.nodes[name].child.kill()
        if restarts:
            pool.lend(name)
    job.say("")
    job.line_with("parent exited", WHOLE_S)
    job.say("")
    job.line_with("bus", WHOLE_S)
    lost = [line for line in job.lines if "page lost" in line]
    assert 1 <= len(lost) <= 4, lost[:5]
    assert not any("region" in line for line in lost), lost
