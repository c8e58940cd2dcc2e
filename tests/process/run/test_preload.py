"""`weft run --library`: an unchanged program whose memory is on other machines, without the kernel's swap."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS, Pool, lines_of_program, run_recipe
from weft.cli.demo.crew import Child
from weft.client.regions.region_of_other_process import RemoteRegion
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]

MIB = 1 << 20
# The program holds 40 MiB with 16 MiB on this machine.
HELD_MIB = 40
WHOLE_S = 2 * DEADLINE_S
PYTHON = str(Path(sys.executable).with_name("python3"))


def start(pool: Pool, *arguments: str, before: tuple[str, ...] = ()) -> Child:
    """Start `weft run --library` with little local memory."""
    return pool.run_module("weft.cli", "run", "--library", "--local", "16MiB", *before, "--", *arguments)


def grow(pool: Pool, what: str, *before: str) -> Child:
    """Start the program of these tests."""
    return start(pool, PYTHON, str(PROGRAMS / "growing.py"), str(HELD_MIB), what, before=before)


@pytest.mark.parametrize(
    "what",
    [
        "nothing",
        "close_files",
        "run_others",
        "miss_a_tool",
        "fork",
        "fork_after_threads",
        "grow_in_child",
        "touch_new_in_child",
        "map_ring",
        "locked",
        "limited",
    ],
)
@pytest.mark.timeout(5 * WHOLE_S)
def test_program_finds_its_content_again(pool: Pool, what: str) -> None:
    remote = "120MiB"
    if what in ("fork", "fork_after_threads", "grow_in_child"):
        # The children's memory is remote too.
        pool.lend("large", 512)
        remote = "600MiB"
    child = grow(pool, what, "--remote", remote)
    # The slowest case can take over a minute on a busy machine.
    assert child.wait(4 * WHOLE_S) == 0, child.lines
    assert lines_of_program(child) == ["filled", "whole"]
    wait_until(lambda: not pool.cluster.regions())


@pytest.mark.parametrize("size_mib", [1, 100])
def test_verbose_run_reports_the_peak_of_a_job_that_fits(pool: Pool, size_mib: int) -> None:
    code = f"bytearray(b'x') * ({size_mib} << 20)"
    child = pool.run_module("weft.cli", "run", "-v", "--library", "--local", "1GiB", "--", PYTHON, "-c", code)
    assert child.wait(WHOLE_S) == 0, child.lines
    found = re.search(
        r"fit in --local. Its peak was (?:at most )?([\d.]+) MiB, and `--local (\d+)MiB`", child.last_line
    )
    assert found, child.lines
    assert size_mib < float(found[1]) < int(found[2]) < size_mib + 150


def test_program_has_no_more_memory_here_than_its_share(pool: Pool) -> None:
    child = grow(pool, "hold")
    child.line_with("again whole", WHOLE_S)
    program = next(Path(f"/proc/{child.pid}/task/{child.pid}").glob("children")).read_text().split()[0]
    status = Path(f"/proc/{program}/status").read_text()
    here_kib = int(status.partition("RssAnon:")[2].split()[0])
    child.process.terminate()
    assert child.wait(DEADLINE_S) == 128 + signal.SIGTERM
    # What the interpreter and the library have besides is less than what is away.
    assert here_kib < 32 * 1024


def test_small_objects_leave_too(pool: Pool) -> None:
    # They take 50 MiB, with the interpreter. Python maps the memory for them, and does not call `malloc`.
    child = start(pool, "python3", str(PROGRAMS / "objects.py"), "160000", "32")
    assert child.wait(WHOLE_S) == 0, child.lines
    assert int(lines_of_program(child)[-1].split()[0]) <= 32, child.lines


def test_plug_in_and_program_free_memory_of_each_other(pool: Pool, tmp_path: Path) -> None:
    for name, options in (("plugin", ["-shared", "-fPIC"]), ("host", [])):
        subprocess.run(["cc", *options, PROGRAMS / f"{name}.c", "-o", tmp_path / name, "-ldl"], check=True)
    child = start(pool, str(tmp_path / "host"), str(tmp_path / "plugin"))
    assert (child.wait(DEADLINE_S), child.last_line) == (0, "3999000")


def test_other_processes_get_nothing_from_the_socket(pool: Pool) -> None:
    child = grow(pool, "hold")
    child.line_with("again whole", WHOLE_S)
    names = [line.split("@", 1)[1] for line in Path("/proc/net/unix").read_text().splitlines() if "@weft-run-" in line]
    name = next(name for name in names if name.startswith(f"weft-run-{child.pid}-"))
    for hello in ({"hello": {}}, {"hello": {"token": "0" * 32}}, {"region": {"size_bytes": 8 * MIB}}):
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as caller:
            caller.settimeout(DEADLINE_S)
            caller.connect(f"\0{name}")
            caller.send(json.dumps(hello).encode())
            assert caller.recv(MIB) == b""
    child.end()


def test_script_without_an_interpreter_is_run_by_the_shell(pool: Pool, tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("echo by the shell $1\n")
    script.chmod(0o755)
    child = start(pool, str(script), "7")
    assert (child.wait(DEADLINE_S), child.last_line) == (0, "by the shell 7")


@pytest.mark.skipif(find_spec("test.test_dict") is None, reason="this Python has no `test` package")
def test_tests_of_cpython_pass(pool: Pool) -> None:
    # `make test-programs` runs more of them, and suites of other programs.
    child = start(pool, sys.executable, "-m", "test", "-W", "test_dict", "test_fork1")
    assert child.wait(WHOLE_S) == 0, child.lines


def test_child_outlives_its_parent(pool: Pool) -> None:
    child = grow(pool, "leave_child")
    assert child.wait(WHOLE_S) == 0, child.lines


def test_child_of_a_killed_parent_reads_no_zeros(pool: Pool) -> None:
    child = grow(pool, "die_before_child")
    assert child.wait(WHOLE_S) == 128 + signal.SIGKILL
    assert lines_of_program(child) == ["filled", "the child is whole"]


def test_lost_lender_ends_the_program_with_a_remedy(pool: Pool) -> None:
    child = grow(pool, "hold")
    child.line_with("again whole", WHOLE_S)
    pool.nodes["a"].child.kill()
    assert child.wait(WHOLE_S) == 128 + signal.SIGBUS, child.lines
    assert any("page lost" in line for line in child.lines)
    assert "--replicas 2" in child.last_line


def test_program_outlives_a_lender_with_replicas(pool: Pool) -> None:
    child = grow(pool, "hold", "--replicas", "2", "--remote", "64MiB")
    child.line_with("again whole", WHOLE_S)
    pool.nodes["a"].child.kill()
    for _ in range(2):
        child.line_with("again whole", WHOLE_S)
    child.end()


def test_report_that_crosses_a_new_layout_does_not_confirm_it(pool):
    """Otherwise a copy would begin while the program still writes to the old replica alone."""
    region = RemoteRegion(pool.cluster, "region", 8 * MIB, replicas=1, say=lambda *_: None)
    region.start(0)
    try:
        region.set_layout([], [], [], [])
        for layouts, is_settled, is_confirmed in ((0, True, False), (1, False, False), (1, True, True)):
            region.note_state(layouts=layouts, is_settled=is_settled, is_failing=False, refusing=[])
            assert region.is_settled == is_confirmed
    finally:
        region.end()


def test_program_ends_with_its_killed_supervisor(pool: Pool) -> None:
    child = grow(pool, "hold")
    child.line_with("again whole", WHOLE_S)
    program = Path(f"/proc/{child.pid}/task/{child.pid}/children").read_text().split()[0]
    child.kill()
    wait_until(
        lambda: not Path(f"/proc/{program}/cmdline").exists() or not Path(f"/proc/{program}/cmdline").read_text()
    )


def test_status_streams_and_signals_are_those_of_the_program(pool: Pool) -> None:
    child = start(pool, "sh", "-c", "read word; echo got $word; exit 7")
    child.say("this")
    assert (child.wait(DEADLINE_S), lines_of_program(child)) == (7, ["got this"])
    child = start(pool, "sh", "-c", "trap 'echo ended; exit 3' TERM; echo ready; while :; do sleep 0.1; done")
    child.line_with("ready", DEADLINE_S)
    child.process.terminate()
    assert (child.wait(DEADLINE_S), child.last_line) == (3, "ended")


def test_static_program_is_refused_with_the_reason(pool: Pool, tmp_path: Path) -> None:
    source = tmp_path / "static.c"
    source.write_text("int main(void) { return 0; }\n")
    built = subprocess.run(["cc", "-static", source, "-o", tmp_path / "static"], check=False, capture_output=True)
    if built.returncode != 0:
        pytest.skip("this C compiler links nothing statically")
    child = start(pool, str(tmp_path / "static"))
    assert child.wait(DEADLINE_S) != 0
    assert "statically linked" in " ".join(child.lines)


def test_memory_that_the_library_cannot_serve_is_reported(pool: Pool) -> None:
    child = grow(pool, "take_unserved")
    assert "python3 has 1" in child.line_with("`weft run --swap` pages all of it", WHOLE_S)
    child.say("")
    child.end()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can drop its capabilities")
def test_program_without_capabilities_forks(pool: Pool) -> None:
    pool.lend("large", 512)
    bare = ("setpriv", "--bounding-set=-all", "--inh-caps=-all")
    program = ("python3", str(PROGRAMS / "growing.py"), str(HELD_MIB), "grow_in_child")
    child = start(pool, *bare, *program, before=("--remote", "600MiB"))
    assert (child.wait(WHOLE_S), lines_of_program(child)) == (0, ["filled", "whole"])


def test_kernel_that_could_lose_writes_is_refused(pool: Pool) -> None:
    hidden = {"WEFT_HIDE_KERNEL_FEATURES": "move,reclaim", "WEFT_COORDINATOR": pool.url}
    child = pool.crew.start("run", "-m", "weft.cli", "run", "--library", "--", "true", environment=hidden)
    assert child.wait(DEADLINE_S) == 1
    assert "reclaims pages that are pinned" in " ".join(child.lines)


def test_recipe(pool: Pool, tmp_path: Path) -> None:
    run_recipe("run-any-program.md", tmp_path, pool.url, pool.secret)
    assert (tmp_path / "sorted").read_text() == "".join(f"{number}\n" for number in range(1, 400_001))
