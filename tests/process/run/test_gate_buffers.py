"""Each buffer in the gate's table has a case that fails without its entry.

The last byte of a buffer is on a page of its own, unless the buffer must be aligned. So a size that is one byte too
small fails too.
"""

import platform
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.gate_buffers import runs, table
from tests.process.gate_buffers.runs import Case
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 has a gate"),
]

OUTSIDE_THE_TABLE = {
    *("rt_sigaction", "rt_sigprocmask", "rt_sigpending", "sigaltstack"),
    *("clone", "clone3", "set_tid_address", "set_robust_list", "rseq"),
}
"""The gate has code for the buffers of these calls."""
STRESS = {"WEFT_RUN_GATE": "stress", "WEFT_HIDE_KERNEL_FEATURES": "privileges"}
WEFT_RUN = [sys.executable, "-m", "weft.cli", "run", "--library", "--local", "16MiB", "--remote", "100MiB", "--"]
IN_PRIVATE_POOL = [sys.executable, runs.FOLDER / "private_pool.py"]
"""Stress mode needs a lender: without one, most pages stay resident."""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not all(map(shutil.which, ("cc", "ip", "unshare"))):
        pytest.skip("needs cc, ip and unshare")
    if subprocess.run([*runs.UNSHARE, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("this user cannot create namespaces")
    return runs.build(tmp_path_factory.mktemp("program"))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("scratch")


@pytest.fixture(scope="module")
def disk(program: Path) -> Iterator[str]:
    with runs.loop_device(program.with_name("disk")) as path:
        yield path


@pytest.fixture(scope="module")
def native(program: Path, folder: Path, disk: str) -> list[Case]:
    return runs.run([program, "native", disk], folder, {})[0]


@pytest.fixture(scope="module")
def gated(program: Path, folder: Path, disk: str) -> tuple[list[Case], str]:
    """The cases in stress mode, and the standard error."""
    if (obstacle := find_obstacle(program)) is not None:
        pytest.skip(f"not here: {obstacle}")
    return runs.run([*IN_PRIVATE_POOL, *WEFT_RUN, program, "paged", disk], folder, STRESS)


def test_gate_gives_the_native_results(native: list[Case], gated: tuple[list[Case], str]) -> None:
    pairs = zip(native, gated[0], strict=True)
    different = [f"{case}: {other.runs}, not {case.runs[0]}" for case, other in pairs if other.runs != case.runs[:1]]
    assert not different, "\n".join(different)


def test_gate_prints_no_warning(gated: tuple[list[Case], str]) -> None:
    about_this_machine = ("no other machine lends memory", "was stalled on memory")
    assert [line for line in gated[1].splitlines() if not any(words in line for words in about_this_machine)] == []


def test_buffers_are_evicted_before_each_call(native: list[Case], gated: tuple[list[Case], str]) -> None:
    assert [str(case) for case in gated[0] if case.runs[0].resident_pages > 0] == []
    assert [str(case) for case in native if case.runs[0].resident_pages == 0] == []


@pytest.mark.parametrize("requirement", ["", *runs.REQUIREMENTS], ids=lambda requirement: requirement or "any kernel")
def test_kernel_touches_each_buffer_exactly_to_its_last_byte(native: list[Case], requirement: str) -> None:
    """To the kernel, an evicted page is as inaccessible as these. So each case fails if the gate misses one."""
    cases = [case for case in native if case.requirement == requirement]
    if requirement and not any(case.runs[0].is_expected for case in cases):
        pytest.skip(f"needs {requirement}")
    assert cases
    problems = []
    for case in cases:
        plain, tight, *hidden = case.runs
        if not plain.is_expected:
            problems.append(f"{case} gives {plain.result}")
        elif tight != plain:
            problems.append(f"{case} touches more than its buffers, or varies: {tight}, not {plain}")
        else:
            pairs = zip(case.paths, hidden, strict=True)
            problems += [f"{case} does not need the last byte of {path}" for path, run in pairs if run == plain]
    assert not problems, "\n".join(problems)


def test_cases_have_exactly_the_buffers_of_the_table(native: list[Case]) -> None:
    entries = table.read_entries()
    listed = {(entry.call, *sorted(entry.constants), path) for entry in entries for path in entry.paths}
    tested = set()
    for case in (case for case in native if case.call not in OUTSIDE_THE_TABLE):
        named = table.constants_in(case.arguments)
        entry = next((entry for entry in entries if entry.call == case.call and entry.constants <= named), None)
        assert entry is not None, f"the table has no entry for {case}"
        tested |= {(entry.call, *sorted(entry.constants), path) for path in case.paths}
    assert sorted(listed - tested) == [], "add a case to gate_buffers/cases.c"
    assert sorted(tested - listed) == [], "the table lacks these buffers"
