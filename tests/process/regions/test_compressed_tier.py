"""The compressed tier in real programs: regions, `weft run` with a cluster, and `weft run` without one."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from harness.waiting import wait_until
from tests.prerequisites import needs_namespaces
from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS, Pool, lines_of_program
from tests.process.ordinary_user import HOME, as_ordinary_user
from weft.client import Client
from weft.config.cluster_variables import OWN_SETTINGS
from weft.jobs.swap.control_group import new_group
from weft.jobs.unservable_programs import find_obstacle
from weft.model.grant import http_token
from weft.model.remedy import ALLOW_PAGE_FAULTS

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]


RUN = (sys.executable, "-m", "weft.cli", "run", "--local", "16MiB", "--disk", "off")
WHOLE_S = 4 * DEADLINE_S


@pytest.fixture(scope="module")
def churn(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The program that changes, drops and checks pages."""
    path = tmp_path_factory.mktemp("churn") / "churn"
    subprocess.run(["cc", "-O2", "-pthread", PROGRAMS / "churn.c", "-o", path], check=True)
    return str(path)


@pytest.fixture(scope="module")
def bomb(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The program that fills memory as fast as it can."""
    path = tmp_path_factory.mktemp("bomb") / "bomb"
    subprocess.run(["cc", "-O2", PROGRAMS / "bomb.c", "-o", path], check=True)
    return str(path)


def run_alone(*arguments: str, may_serve_faults: bool = True, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run `weft run` as a new user does: without root, on a machine whose loopback nothing listens on."""
    return run_after(as_ordinary_user(may_serve_faults=may_serve_faults), arguments, WEFT_DATA_DIR=HOME, **variables)


def run_after(before: list[str], arguments: tuple[str, ...], **variables: str) -> subprocess.CompletedProcess[str]:
    """Run `weft run` after these words, without the settings of any cluster."""
    environment = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
    return subprocess.run(
        [*before, *RUN, *arguments],
        env=environment | variables,
        capture_output=True,
        text=True,
        timeout=WHOLE_S,
        check=False,
    )


@needs_namespaces
def test_program_of_twice_its_local_memory_runs_without_a_cluster_or_root() -> None:
    # The objects take 50 MiB, with the interpreter. The program prints how much it has here.
    done = run_alone("--local", "24MiB", "--", sys.executable, str(PROGRAMS / "objects.py"), "160000", "30")
    assert done.returncode == 0, done.stderr
    assert int(done.stdout.split()[0]) <= 30
    assert "no cluster found" in done.stderr


@needs_namespaces
@pytest.mark.skipif(Path("/proc/sys/vm/unprivileged_userfaultfd").read_text() != "0\n", reason="every user may here")
def test_user_who_can_neither_serve_faults_nor_use_the_gate_is_told_the_line() -> None:
    done = run_alone("--", "echo", "started", may_serve_faults=False, WEFT_HIDE_KERNEL_FEATURES="dispatch")
    assert (done.returncode, done.stdout) == (1, "")
    assert ALLOW_PAGE_FAULTS in done.stderr


# One large piece is noticed by looking at it, and a busy machine may look late. The pieces of the others are waited
# for.
@pytest.mark.parametrize(("piece_kib", "peak_mib_max"), [(64, 44), (16 << 10, 60), (320 << 10, 120)])
def test_program_cannot_fill_memory_faster_than_it_is_compressed(bomb: str, piece_kib: int, peak_mib_max: int) -> None:
    done = run_after([], ("--local", "32MiB", "--remote", "0", "--", bomb, "320", str(piece_kib)))
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) <= peak_mib_max


def test_idle_program_gives_back_what_it_has_freed(pool: Pool) -> None:
    free = (
        "import array, signal; one = array.array('Q', (n >> 2 for n in range(1 << 17))); "
        "kept = [one[:] for _ in range(70)]; del kept; print('freed', flush=True); signal.pause()"
    )
    child = pool.run_module(*RUN[2:], "--local", "32MiB", "--remote", "0", "--", sys.executable, "-c", free)
    child.line_with("freed", WHOLE_S)
    status = Path("/proc", Path(f"/proc/{child.pid}/task/{child.pid}/children").read_text().split()[0], "status")
    wait_until(lambda: int(status.read_text().partition("RssAnon:")[2].split()[0]) < 18 << 10, deadline_s=DEADLINE_S)


@needs_namespaces
def test_user_can_fork_while_reserved_memory_is_unused() -> None:
    reserve = "import mmap, os, time; kept = mmap.mmap(-1, 1 << 28, mmap.MAP_PRIVATE); time.sleep(0.3); os.fork()"
    done = run_alone("--local", "64MiB", "--", sys.executable, "-c", reserve)
    assert done.returncode == 0, done.stderr


@needs_namespaces
@pytest.mark.parametrize(
    ("arguments", "variables"),
    [(("--remote", "64MiB"), {}), ((), {"WEFT_COORDINATOR": "http://127.0.0.1:8081"})],
    ids=["remote", "named"],
)
def test_cluster_that_is_counted_on_must_answer(arguments: tuple[str, ...], variables: dict[str, str]) -> None:
    done = run_alone(*arguments, "--", "echo", "started", may_serve_faults=True, **variables)
    assert (done.returncode, done.stdout) == (1, "")
    assert "cannot reach the coordinator" in done.stderr


def test_program_that_does_not_fit_goes_on_and_is_told(pool: Pool) -> None:
    hold = "import os, signal; kept = [os.urandom(1 << 20) for _ in range(48)]; signal.pause()"
    child = pool.run_module(*RUN[2:], "--remote", "0", "--", "python3", "-c", hold)
    child.line_with("the job has no lenders; raise --local", WHOLE_S)
    assert child.process.poll() is None


@needs_namespaces
def test_program_that_fills_its_control_group_ends_and_does_not_hang() -> None:
    group = new_group(f"weft-test-{os.getpid()}")
    group.folder.mkdir()
    enter = f'echo $$ >{group.folder}/cgroup.procs && exec "$@"'
    fill = "import os; kept = [os.urandom(1 << 20) for _ in range(160)]"
    try:
        limits = (group.folder / name for name in ("memory.max", "memory.limit_in_bytes"))
        next(path for path in limits if path.exists()).write_text(str(80 * MIB))
        done = run_after([], ("--remote", "0", "--", "sh", "-c", enter, "sh", sys.executable, "-c", fill))
    finally:
        group.end()
    # A machine that has swap lets it finish.
    assert done.returncode in (0, 128 + signal.SIGKILL), done.stderr
    assert "the program may be OOM-killed" in done.stderr


@pytest.mark.long
@needs_namespaces
def test_children_drops_and_pipes_find_their_content_without_a_cluster(churn: str) -> None:
    done = run_after([], ("--remote", "0", "--", churn, "28", "300", "1"))
    assert (done.returncode, done.stdout) == (0, "0 wrong words\n"), done.stderr


@needs_namespaces
def test_children_drops_and_pipes_find_their_content_at_lenders(pool: Pool, churn: str) -> None:
    child = pool.run_module(*RUN[2:], "--remote", "120MiB", "--", churn, "40", "200", "2", "random")
    assert (child.wait(WHOLE_S), lines_of_program(child)[-1]) == (0, "0 wrong words"), child.lines


def test_lenders_hold_twice_what_a_program_may_take_of_them(pool: Pool) -> None:
    # Each number is there four times, so 128 MiB do not fit into both sizes unless the lenders keep them compressed.
    fill = (
        "import array, re; kept = [array.array('Q', (n >> 2 for n in range(1 << 17)))]; "
        "kept += [kept[0][:] for _ in range(127)]; assert all(each == kept[0] for each in kept); "
        "print(int(re.search(r'VmHWM:\\s*(\\d+)', open('/proc/self/status').read())[1]) >> 10)"
    )
    child = pool.run_module(*RUN[2:], "--remote", "56MiB", "--", sys.executable, "-c", fill)
    assert child.wait(WHOLE_S) == 0, child.lines
    assert int(lines_of_program(child)[-1]) <= 44, child.lines


@pytest.fixture
def always_compressed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it depends on the machine's speed whether a sequential fill enters the tier."""
    monkeypatch.setenv("WEFT_COMPRESSED_TIER", "always")


@pytest.mark.usefixtures("always_compressed")
def test_region_says_what_is_plain_compressed_and_away(pool: Pool) -> None:
    region = pool.cluster.region("numbers", size="64MiB", temporary=True)
    with (
        region.attach("exclusive", local="16MiB") as memory,
        Client(pool.url, token=http_token(pool.secret.encode())) as client,
    ):
        words = memory.numpy(np.int64)
        for start in range(0, len(words), MIB // 8):
            words[start : start + MIB // 8] = np.arange(start, start + MIB // 8) // 4

        def is_settled() -> bool:
            # While a batch is being compressed, its pages count as both plain and compressed.
            now = memory.stats()
            total = now.plain_bytes + now.compressed_bytes + now.away_bytes
            return now.resident_bytes <= 16 * MIB and total == 64 * MIB

        wait_until(is_settled)
        stats = memory.stats()
        assert stats.saved_bytes > 4 * MIB
        assert "compressed to" in repr(stats)
        wait_until(
            lambda: any(row.compressed_bytes for row in client.call("show_overview").regions), deadline_s=WHOLE_S
        )
        top = pool.run_module("weft.cli", "top")
        assert "compressed (saves" in top.line_with("attached:", DEADLINE_S)
        assert words[-1] == (len(words) - 1) // 4
        del words


@pytest.mark.usefixtures("always_compressed")
def test_exception_discards_compressed_pages(pool: Pool, caplog: pytest.LogCaptureFixture) -> None:
    region = pool.cluster.region("far", size=24 * MIB)
    with contextlib.suppress(ZeroDivisionError), region.attach("exclusive", local="8MiB") as memory:
        memory.numpy()[:] = 1
        assert memory.stats().compressed_bytes > 8 * MIB
        raise ZeroDivisionError
    assert f"{24 * MIB} unflushed bytes are discarded" in caplog.text
    with region.attach("exclusive") as memory:
        assert memory.numpy().max() == 0
