"""`weft run --library` with programs that have their own allocator, drop privileges, set limits, fork or load code."""

import ctypes.util
import os
import resource
import subprocess
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool, lines_of_program
from tests.process.run.test_preload import WHOLE_S, start
from tests.process.run.test_preload import pytestmark as pytestmark

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can drop its privileges")


def build(folder: Path, *options: str) -> str:
    (folder / "lib").mkdir()
    subprocess.run(["cc", "-shared", "-fPIC", PROGRAMS / "plugin.c", "-o", folder / "lib/libplug.so"], check=True)
    flags = ["-O1", "-fno-builtin", "-pthread", "-Wl,--no-as-needed,--enable-new-dtags,-rpath,$ORIGIN/lib"]
    subprocess.run(["cc", *flags, PROGRAMS / "habits.c", *options, "-ldl", "-o", folder / "habits"], check=True)
    return str(folder / "habits")


def output_of(pool: Pool, *command: str) -> list[str]:
    child = start(pool, *command)
    assert child.wait(WHOLE_S) == 0, child.lines
    return lines_of_program(child)


@pytest.mark.parametrize(
    "habits",
    [
        "locale fork-thread advise dlopen fixed stack",
        "grow shrink stack fork-exec check",
        "grow shrink few-files check",
        "grow shrink few-files-soft check fork-thread",
        "no-file-size little-data grow shrink check",
        pytest.param("chroot setuid grow shrink check", marks=as_root),
        pytest.param("grow shrink setuid check fork-thread", marks=as_root),
    ],
)
def test_habit_works_as_without_weft(pool: Pool, tmp_path: Path, habits: str) -> None:
    assert output_of(pool, build(tmp_path), *habits.split()) == ["right"]


def test_daemon_keeps_the_memory_of_its_parent(pool: Pool, tmp_path: Path) -> None:
    assert output_of(pool, "sh", "-c", f"{build(tmp_path)} grow shrink daemon check | cat") == ["right"]


def test_program_with_much_thread_local_data_is_paged(pool: Pool, tmp_path: Path) -> None:
    assert output_of(pool, build(tmp_path, "-DTHREAD_LOCAL"), "grow", "shrink", "check") == ["right"]


@pytest.mark.parametrize(
    ("name", "comes_first"), [("jemalloc", False), ("jemalloc", True), ("tcmalloc_minimal", False), ("mimalloc", False)]
)
def test_program_with_its_own_allocator_is_paged(pool: Pool, tmp_path: Path, name: str, comes_first: bool) -> None:
    if (library := ctypes.util.find_library(name)) is None:
        pytest.skip(f"lib{name} is not installed")
    program = f"{build(tmp_path, f'-l:{library}')} grow shrink check fork-thread"
    preload = f'LD_PRELOAD="{library} $LD_PRELOAD"' if comes_first else ""
    assert output_of(pool, "sh", "-c", f"{preload} exec {program}") == ["right"]


@pytest.mark.parametrize(
    ("habits", "limit"),
    [
        ("few-files grow check", "only 8 files (RLIMIT_NOFILE)"),
        pytest.param("setuid lock-all", "ulimit -l unlimited", marks=as_root),
        pytest.param("setuid no-threads grow check", "its RLIMIT_NPROC is 0", marks=as_root),
    ],
)
def test_limit_that_prevents_paging_is_named(pool: Pool, tmp_path: Path, habits: str, limit: str) -> None:
    warning, last = output_of(pool, build(tmp_path), *habits.split())
    assert (limit in warning, last) == (True, "right"), warning


def test_program_gets_the_users_limit_and_locale(pool: Pool) -> None:
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] <= 200:
        pytest.skip("the limit cannot be raised here")
    code = "import os, sys; os.execvp('sh', ['sh', '-c', sys.argv[2], sys.executable, sys.argv[1]])"
    script = """ulimit -Sn 200; exec env -u LC_ALL -u LC_CTYPE LANG=C "$0" -m weft.cli run --coordinator "$1" -- sh -c 'ulimit -Sn; echo "<$LC_CTYPE>"'"""  # noqa: E501
    child = pool.crew.start("limited", "-c", code, pool.url, script)
    assert (child.wait(WHOLE_S), lines_of_program(child)) == (0, ["200", "<>"])
