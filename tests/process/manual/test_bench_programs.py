"""The benchmarks still run: every module is imported, and the main programs run at a tiny size. No time is judged."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from harness.processes import environment
from tests.prerequisites import needs_namespaces
from tests.process.conftest import DEADLINE_S, Pool

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
IMPORT_ALL = """
import importlib, pkgutil, sys, benches
sys.path.append("benches/peers")  # Programs for other systems run as scripts, next to their helpers.
for module in pkgutil.walk_packages(benches.__path__, "benches."):
    try:
        importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        # The systems that Weft is compared with have environments of their own.
        if not module.name.startswith("benches.peers.ask_") or error.name.startswith(("weft", "benches")):
            raise
    print(module.name)
"""


def run(*arguments: str, **variables: str) -> str:
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=ROOT,
        env=environment(**variables),
        capture_output=True,
        text=True,
        timeout=3 * DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_figures(output: str) -> None:
    figures = json.loads(output.splitlines()[-1])
    assert figures
    assert all(isinstance(value, int | float) for value in figures.values()), figures


def test_every_benchmark_module_imports() -> None:
    files = [path for path in (ROOT / "benches").rglob("*.py") if (path.parent / "__init__.py").exists()]
    assert len(run("-c", IMPORT_ALL).split()) == len(files) - 1


@pytest.mark.parametrize(
    "command",
    [
        "fault unpinned in_order 512",
        "fault unpinned random 16 inline",
        "move read 4096 20",
        "move write 4096 20 4",
        "endpoint read 4096 20 mapped",
        "peers.ask_weft read:4096:10:1 write:4096:10:4",
        "peers.ask_cache read:4096:10:1",
    ],
)
def test_benchmark_prints_figures(command: str) -> None:
    module, *arguments = command.split()
    check_figures(run("-m", f"benches.{module}", *arguments))


def test_far_memory_benchmark_computes_the_same_in_a_region(pool: Pool) -> None:
    variables = {"WEFT_COORDINATOR": pool.url, "WEFT_SECRET": pool.secret, "WEFT_TRANSPORT": "tcp"}
    local, remote = (
        json.loads(run("-m", "benches.far.program", "sort", "16", *where, **variables))
        for where in (["ordinary"], ["region", "bench", "0.5"])
    )
    assert (remote["result"], remote["checksum"]) == (local["result"], local["checksum"])


def test_jobs_benchmark_compares_a_job_with_its_ordinary_run(tmp_path: Path) -> None:
    options = "--jobs fill-scan --modes loopback --local 50 --rounds 1 --scale 0.008"
    run("-m", "benches.jobs", *options.split(), WEFT_BENCH_OUT=str(tmp_path))
    ordinary, paged = json.loads((tmp_path / "jobs.json").read_text())["rows"]
    assert (paged["mode"], paged["remarks"]) == ("loopback", [])
    assert paged["runs"][0]["digest"] == ordinary["runs"][0]["digest"]


def test_array_growth_benchmark_measures_both_sizes() -> None:
    program = "from benches.arrays.growth import main; print({(len(row.floor), len(row.weft)) for row in main(2)})"
    assert run("-c", program, WEFT_BENCH_ROUNDS="1").splitlines()[-1] == "{(1, 1)}"


@needs_namespaces
def test_many_threads_benchmark_measures_faults_beside_a_stopped_lender(tmp_path: Path) -> None:
    floor = ["cc", "-O2", "-pthread", "-shared", "-fPIC", "benches/floor/threads.c", "-o", tmp_path / "threads.so"]
    subprocess.run(floor, cwd=ROOT, check=True)
    program = "from benches.threads.suite import stopped_rows; print(stopped_rows(0)[0].weft[0])"
    variables = {"WEFT_FLOORS": str(tmp_path), "WEFT_BENCH_THREADS_MIB": "16", "WEFT_BENCH_ROUNDS": "1"}
    assert float(run("-c", program, **variables).split()[-1]) > 0
