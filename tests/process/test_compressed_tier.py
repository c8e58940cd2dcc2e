"""The compressed tier in real programs: regions, `weft run` with a cluster, and `weft run` without one."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS, Pool
from tests.waiting import wait_until
from weft.cli.demo.cluster import OWN_SETTINGS
from weft.cli.run.unservable_programs import find_obstacle
from weft.client import Client
from weft.model.grant import http_token

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="forks and network namespaces need root")

RUN = (sys.executable, "-m", "weft.cli", "run", "--local", "16MiB")
WHOLE_S = 4 * DEADLINE_S


@pytest.fixture(scope="module")
def churn(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The program that changes, drops and checks pages."""
    path = tmp_path_factory.mktemp("churn") / "churn"
    subprocess.run(["cc", "-O2", "-pthread", PROGRAMS / "churn.c", "-o", path], check=True)
    return str(path)


def run_alone(home: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run `weft run` as a new user does, on a machine whose loopback nothing listens on."""
    environment = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
    return subprocess.run(
        ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *RUN, *arguments],
        env=environment | {"WEFT_DATA_DIR": str(home)} | variables,
        capture_output=True,
        text=True,
        timeout=WHOLE_S,
        check=False,
    )


@needs_root
def test_program_of_twice_its_local_memory_runs_without_a_cluster(tmp_path: Path) -> None:
    # The objects take 50 MiB, with the interpreter. The program prints how much it has here.
    done = run_alone(tmp_path, "--local", "24MiB", "--", "python3", str(PROGRAMS / "objects.py"), "160000", "36")
    assert done.returncode == 0, done.stderr
    assert int(done.stdout.split()[0]) <= 36
    assert "there is no cluster" in done.stderr


@needs_root
@pytest.mark.parametrize(
    ("arguments", "variables"),
    [(("--remote", "64MiB"), {}), ((), {"WEFT_COORDINATOR": "http://127.0.0.1:8081"})],
    ids=["remote", "named"],
)
def test_cluster_that_is_counted_on_must_answer(
    tmp_path: Path, arguments: tuple[str, ...], variables: dict[str, str]
) -> None:
    done = run_alone(tmp_path, *arguments, "--", "echo", "started", **variables)
    assert (done.returncode, done.stdout) == (1, "")
    assert "no coordinator answers" in done.stderr


def test_program_that_does_not_fit_goes_on_and_is_told(pool: Pool) -> None:
    hold = "import os, signal; kept = [os.urandom(1 << 20) for _ in range(48)]; signal.pause()"
    child = pool.run_module(*RUN[2:], "--remote", "0", "--", "python3", "-c", hold)
    child.line_with("does not fit into --local even compressed", WHOLE_S)
    assert child.process.poll() is None


@pytest.mark.long
@needs_root
def test_children_drops_and_pipes_find_their_content_without_a_cluster(churn: str, tmp_path: Path) -> None:
    done = run_alone(tmp_path, "--remote", "0", "--", churn, "28", "300", "1")
    assert (done.returncode, done.stdout) == (0, "0 wrong words\n"), done.stderr


@needs_root
def test_children_drops_and_pipes_find_their_content_at_lenders(pool: Pool, churn: str) -> None:
    child = pool.run_module(*RUN[2:], "--remote", "120MiB", "--", churn, "40", "200", "2", "random")
    assert (child.wait(WHOLE_S), child.last_line) == (0, "0 wrong words"), child.lines


def test_region_says_what_is_plain_compressed_and_away(pool: Pool) -> None:
    region = pool.cluster.region("numbers", size="64MiB", temporary=True)
    with (
        region.attach("exclusive", local="16MiB") as memory,
        Client(pool.url, token=http_token(pool.secret.encode())) as client,
    ):
        words = memory.numpy(np.int64)
        for start in range(0, len(words), MIB // 8):
            words[start : start + MIB // 8] = np.arange(start, start + MIB // 8) // 4
        wait_until(lambda: memory.stats().resident_bytes <= 16 * MIB)
        stats = memory.stats()
        assert stats.plain_bytes + stats.compressed_bytes + stats.away_bytes == 64 * MIB
        assert stats.saved_bytes > 4 * MIB
        assert "compressed to" in repr(stats)
        wait_until(
            lambda: any(row.compressed_bytes for row in client.call("show_overview").regions), deadline_s=WHOLE_S
        )
        top = pool.run_module("weft.cli", "top")
        assert "compressed (saves" in top.line_with("programs:", DEADLINE_S)
        assert words[-1] == (len(words) - 1) // 4
        del words


def test_exception_discards_compressed_pages(pool: Pool, caplog: pytest.LogCaptureFixture) -> None:
    region = pool.cluster.region("far", size=24 * MIB)
    with contextlib.suppress(ZeroDivisionError), region.attach("exclusive", local="8MiB") as memory:
        memory.numpy()[:] = 1
        assert memory.stats().compressed_bytes > 8 * MIB
        raise ZeroDivisionError
    assert f"{24 * MIB} unflushed bytes are discarded" in caplog.text
    with region.attach("exclusive") as memory:
        assert memory.numpy().max() == 0
