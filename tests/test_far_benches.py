"""The benchmark `far`: its jobs, its memory limit, and the removal of what it sets up."""

import mmap
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from benches.far import suite
from benches.far.jobs import JOBS, checksum
from benches.rounds import ProgramKilled, Sample

from harness.interrupts import uninterrupted
from harness.swap import file_area
from weft.dataplane.cgroups import find_limiting_cgroups
from weft.jobs.diagnostics.oom_kills import find_kill_counter
from weft.jobs.swap.control_group import find_escaped_limit, find_swap_limit, groups_left, parent_group, task_limit
from weft.model.errors import NotSupported

BYTES = 3 << 20


@pytest.mark.parametrize("name", JOBS)
def test_job_gives_same_result_in_any_memory(name: str) -> None:
    results = set()
    for words in (np.empty(BYTES // 8, np.int64), np.frombuffer(mmap.mmap(-1, BYTES), np.int64)):
        JOBS[name].fill(words)
        results.add((JOBS[name].work(words), checksum(words)))
    assert len(results) == 1


def in_cgroups(root: Path, table: str) -> Path:
    """Write this process's table of cgroups, and return their mount point."""
    (root / "proc/self").mkdir(parents=True, exist_ok=True)
    (root / "proc/self/cgroup").write_text(table)
    return root / "sys/fs/cgroup"


@pytest.mark.parametrize(
    ("controllers", "mounted"), [("memory", "memory"), ("cpu,memory", "cpu,memory"), ("cpu,memory", "memory")]
)
def test_all_parts_find_the_same_cgroup(tmp_path: Path, controllers: str, mounted: str) -> None:
    group = in_cgroups(tmp_path, f"4:{controllers}:/session\n0::/user/scope\n") / mounted / "session"
    group.mkdir(parents=True)
    (group / "memory.oom_control").write_text("")
    (group / "memory.limit_in_bytes").write_text("4096\n")
    assert (parent_group(tmp_path), groups_left(tmp_path)) == (group, [])
    assert find_kill_counter(tmp_path) == group / "memory.oom_control"
    assert [cgroup.folder for cgroup in find_limiting_cgroups(tmp_path)] == [group]


def test_limit_is_set_below_nearest_group_that_has_groups_with_limits(tmp_path: Path) -> None:
    mount = in_cgroups(tmp_path, "0::/user/scope\n")
    (mount / "user/scope").mkdir(parents=True)
    (mount / "user/cgroup.subtree_control").write_text("cpu memory pids")
    (mount / "user/scope/cgroup.subtree_control").write_text("")
    assert parent_group(tmp_path) == mount / "user"
    in_cgroups(tmp_path, "0::/\n")
    with pytest.raises(NotSupported, match="has no cgroup memory controller"):
        parent_group(tmp_path)
    (mount / "cgroup.controllers").write_text("cpu memory")
    with pytest.raises(NotSupported, match="that cgroup contains processes"):
        parent_group(tmp_path)


def test_swap_mode_escapes_no_limit_of_its_caller(tmp_path: Path) -> None:
    scope = in_cgroups(tmp_path, "0::/user/scope\n") / "user/scope"
    scope.mkdir(parents=True)
    (scope.parent / "cgroup.subtree_control").write_text("cpu memory pids")
    (scope.parent / "memory.max").write_text("1000000")
    for name, text in {"memory.max": "max", "cpu.max": "max 100000", "io.max": "", "pids.max": "77"}.items():
        (scope / name).write_text(f"{text}\n")
    left = groups_left(tmp_path)
    assert (left, find_escaped_limit(left), task_limit(left)) == ([scope], None, 77)
    (scope / "cpu.max").write_text("50000 100000\n")
    assert f"{scope}/cpu.max would not apply" in str(find_escaped_limit(left))


def test_reasons_for_no_swapping_are_named(tmp_path: Path) -> None:
    group = tmp_path / "user" / "session"
    group.mkdir(parents=True)
    assert find_swap_limit(group, "0") is None  # Version 1 has a setting for each group.
    (group / "cgroup.controllers").touch()
    assert find_swap_limit(group, "60") is None
    assert "vm.swappiness is 0" in str(find_swap_limit(group, "0"))
    (group / "memory.zswap.writeback").write_text("0\n")
    assert find_swap_limit(group, "60") is None
    assert "memory.zswap.writeback is 0" in str(find_swap_limit(group, "60", has_zswap=True))
    (tmp_path / "user" / "memory.swap.max").write_text("0\n")
    assert "user/memory.swap.max is 0" in str(find_swap_limit(group, "60"))


@pytest.fixture
def _interruptible() -> Iterator[None]:
    """Jobs in the background start with Ctrl-C ignored."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("_interruptible")
@pytest.mark.skipif(shutil.which("mkswap") is None, reason="mkswap is not on the PATH")
def test_interrupt_during_set_up_removes_swap_file(tmp_path: Path) -> None:
    path = tmp_path / "swap"
    modes = []
    with pytest.raises(KeyboardInterrupt), file_area(path, 1 << 20):  # noqa: PT012
        with uninterrupted():
            os.kill(os.getpid(), signal.SIGINT)
            modes.append(path.stat().st_mode & 0o777)
        modes.append("went on")
    assert modes == [0o600]
    assert not path.exists()


def test_way_without_enough_memory_is_left_out(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def sample(seconds: float) -> Sample:
        return {"seconds": seconds, "result": 1.0, "checksum": 2.0}

    def swap(job: str, share: float) -> Sample:
        if share < 0.5:
            raise ProgramKilled("killed")
        return sample(6.0)

    monkeypatch.setattr(suite, "_program", lambda *_: sample(2.0))
    monkeypatch.setattr(suite, "ROUNDS", 1)
    rows = suite._compare("sort", {suite.WEFT: lambda *_: sample(5.0), "swap to a file": swap})
    assert {row.name: (row.ratio, row.kept) for row in rows if "25%" in row.name or "50%" in row.name} == {
        "sort, 50%, weft": (2.5, False),
        "sort, 50%, swap to a file": (3.0, None),
        "sort, 50%, weft beside swap to a file": (5 / 6, True),
        "sort, 25%, weft": (2.5, True),
    }
    assert "killed: no memory" in capsys.readouterr().out


def test_wrong_result_ends_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(suite, "_program", lambda *_: {"seconds": 1.0, "result": 1.0, "checksum": 2.0})
    with pytest.raises(SystemExit, match="differs"):
        suite._compare("sort", {"weft": lambda *_: {"seconds": 1.0, "result": 1.0, "checksum": 3.0}})
