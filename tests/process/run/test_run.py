"""`weft run --swap` gives any program memory of other machines, and leaves nothing behind, whatever is killed.

The kernel may move pages of every process to the swap areas of these tests, and some of them lose a lender. So they run
alone, with `make sim`; `test_run_refusals.py` has those that do not swap.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS, Pool, SharedPool, lines_of_program
from tests.process.run.test_job_end import SHORTENED, daemon_in
from weft.cli.demo.crew import Child
from weft.config.cluster_variables import COORDINATOR
from weft.jobs.activity import has_exited
from weft.jobs.swap.leftovers import FOLDER
from weft.jobs.swap.obstacles import find_swap_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.long,
    pytest.mark.timeout(300),
    pytest.mark.skipif((obstacle := find_swap_obstacle()) is not None, reason=f"no swapping here: {obstacle}"),
]

FILL = ("python3", str(PROGRAMS / "fill.py"), "40")
# The program has a budget of 16 MiB. This is what the kernel needs to swap 40 MiB out and in on a busy machine.
SWAPPED_S = 2 * DEADLINE_S
SPARE = "IDLE_S = 0; import weft.jobs.supervision.shortage as it; it.spare_bytes = lambda _:"


def start(pool: Pool, *arguments: str) -> Child:
    """Start `weft run` with little local memory."""
    return pool.run_module("weft.cli", "run", "--swap", "--local", "16MiB", "--remote", "48MiB", *arguments)


def processes_of(run: Child) -> dict[str, int]:
    """The processes of `weft run` by their modules' names, without the program's."""
    found = {"run": run.pid}
    for module in ("swap_keeper", "swap_file_server"):
        for line in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):  # It has ended.
                words = line.read_bytes().decode().split("\0")
                if f"weft.jobs.{module}" in words and f"/{run.pid}-" in words[-2]:
                    found[module] = int(line.parent.name)
    return found


def left_by(run: Child) -> list[str]:
    """What is left of a program on this machine: processes, groups, swap areas, loop devices, mounts, folders."""
    mark = f"{run.pid}-"
    lines = Path("/proc/mounts").read_text().splitlines()
    lines += [backing.read_text() for backing in Path("/sys/block").glob("loop*/loop/backing_file")]
    groups = [str(path) for path in Path("/sys/fs/cgroup").rglob(f"weft-run-{mark}*")]
    processes = [str(pid) for name, pid in processes_of(run).items() if name != "run"]
    folders = [str(path) for path in FOLDER.glob(f"{mark}*")]
    return [line for line in lines if f"/{mark}" in line] + groups + processes + folders


@pytest.fixture(scope="module", autouse=True)
def _allowed(pools: SharedPool) -> None:
    """Some sandboxes refuse swap areas, loop devices or mounts to a root with all capabilities."""
    with pools.borrow() as pool:
        child = start(pool, "--", "true")
        if child.wait(SWAPPED_S) != 0 and "Operation not permitted" in child.last_line:
            pytest.skip(f"this machine does not let root swap: {child.last_line}")


@pytest.fixture
def run(pool: Pool) -> Iterator[Child]:
    """A program that holds 40 MiB with 16 MiB of local memory, and checks them again and again."""
    child = start(pool, "--", *FILL, "hold")
    child.line_with("filled", SWAPPED_S)
    yield child
    child.end()
    wait_until(lambda: not left_by(child))


def test_program_finds_its_content_again(pool: Pool) -> None:
    child = start(pool, "--", *FILL)
    assert child.wait(SWAPPED_S) == 0, child.lines
    assert lines_of_program(child) == ["filled", "whole"]
    wait_until(lambda: not left_by(child))
    wait_until(lambda: not pool.cluster.regions())


def test_status_and_streams_are_those_of_the_program(pool: Pool) -> None:
    child = start(pool, "--", "sh", "-c", "read word; echo got $word; exit 7")
    child.say("this")
    assert (child.wait(DEADLINE_S), lines_of_program(child)) == (7, ["got this"])
    child = start(pool, "--", "sh", "-c", "kill -KILL $$")
    assert child.wait(DEADLINE_S) == 128 + signal.SIGKILL


def start_script(pool: Pool, folder: Path, script: str, shortened: str = "IDLE_S = 0") -> Child:
    """Run it in the folder. `shortened` changes how the job ends."""
    options = ("--swap", "--local", "24MiB", "--remote", "64MiB")
    command = ("-c", SHORTENED.format(shortened), "run", *options, "--", "bash", "-c", f"cd {folder}; {script}")
    return pool.crew.start("job", *command, environment={COORDINATOR: pool.url})


def test_idle_process_gets_its_pages_back_and_continues(pool: Pool, tmp_path: Path) -> None:
    with daemon_in(tmp_path) as (script, do):
        child = start_script(pool, tmp_path, f"{script}; exit 4")
        do("grow 32")
        (tmp_path / "exit").write_text("\n")
        assert (child.wait(SWAPPED_S), lines_of_program(child)) == (4, [])
        assert not left_by(child)
        daemon = Path("/proc", (tmp_path / "pid").read_text().strip())
        assert (daemon / "cgroup").read_text() == Path("/proc/self/cgroup").read_text()
        do("check", "grow 96", "fork")
    wait_until(lambda: not pool.cluster.regions())


def test_idle_process_is_served_while_its_pages_do_not_fit(pool: Pool, tmp_path: Path) -> None:
    with daemon_in(tmp_path) as (script, do):
        child = start_script(pool, tmp_path, script, f"{SPARE} 0")
        do("grow 32")
        (tmp_path / "exit").write_text("\n")
        assert "MiB is evicted" in child.line_with("still serving python", SWAPPED_S)
        do("check")
    assert child.wait(SWAPPED_S) == 0
    assert not left_by(child)


def test_idle_process_is_killed_if_its_pages_are_lost(pool: Pool, tmp_path: Path) -> None:
    with daemon_in(tmp_path) as (script, do):
        fits = tmp_path / "fits"
        scarce = f"{SPARE} __import__('os').path.exists({str(fits)!r}) << 30"
        child = start_script(pool, tmp_path, script, scarce)
        do("grow 32")
        daemon = int((tmp_path / "pid").read_text())
        (tmp_path / "exit").write_text("\n")
        child.line_with("still serving python", SWAPPED_S)
        for node in pool.nodes.values():
            node.child.kill()
        fits.touch()
        assert child.wait(2 * SWAPPED_S) == 128 + signal.SIGBUS, child.lines
        assert "outlived bash were killed because their remote memory was lost" in child.last_line
        assert has_exited(daemon)
    assert not left_by(child)


def test_signal_reaches_the_program(pool: Pool) -> None:
    child = start(pool, "--", "sh", "-c", "trap 'echo ended; exit 3' TERM; echo ready; while :; do sleep 0.1; done")
    child.line_with("ready", DEADLINE_S)
    child.process.terminate()
    assert (child.wait(DEADLINE_S), child.last_line) == (3, "ended")


@pytest.mark.parametrize(
    "killed",
    [("run",), ("swap_file_server",), ("swap_keeper",), ("run", "swap_file_server"), ("run", "swap_keeper")],
    ids="+".join,
)
def test_nothing_is_left_when_processes_are_killed(run: Child, killed: tuple[str, ...]) -> None:
    processes = processes_of(run)
    for name in killed:
        os.kill(processes[name], signal.SIGKILL)
    wait_until(lambda: not left_by(run), describe_failure=lambda: f"left: {left_by(run)}")


def test_program_reports_its_memory(pool: Pool, run: Child) -> None:
    def reported() -> bool:
        regions = pool.cluster.regions()
        reports = [one.reported for region in regions for one in region.info.attachments]
        return any(one is not None and one.remote_faults and one.resident_bytes for one in reports)

    wait_until(reported)


def test_program_outlives_a_lender_with_replicas(pool: Pool) -> None:
    pool.lend("c")
    child = pool.run_module(
        "weft.cli", "run", "--swap", "--local", "16MiB", "--remote", "40MiB", "--replicas", "2", "--", *FILL, "hold"
    )
    child.line_with("filled", SWAPPED_S)
    pool.nodes["a"].child.kill()
    # The program reads all of its content again, also what the killed lender had.
    for _ in range(2):
        child.line_with("whole", 2 * SWAPPED_S)
    # While the lenders are still there: without them, the kernel waits for lost pages.
    child.end()
    wait_until(lambda: not left_by(child))


def test_program_ends_with_a_sentence_when_its_memory_is_lost(pool: Pool, run: Child) -> None:
    pool.nodes["a"].child.kill()
    assert run.wait(2 * SWAPPED_S) != 0
    assert any("--replicas 2" in line for line in run.lines), run.lines
    wait_until(lambda: not left_by(run))


def test_program_that_needs_more_than_both_sizes_ends_with_a_sentence(pool: Pool) -> None:
    program = ("python3", str(PROGRAMS / "fill.py"), "100")
    child = pool.run_module("weft.cli", "run", "--swap", "--local", "16MiB", "--remote", "32MiB", "--", *program)
    assert child.wait(2 * SWAPPED_S) != 0
    assert any("needs more memory than --local 16.0 MiB and --remote 32.0 MiB" in line for line in child.lines), (
        child.lines
    )
    assert not any("was lost" in line for line in child.lines), child.lines
    wait_until(lambda: not left_by(child))
