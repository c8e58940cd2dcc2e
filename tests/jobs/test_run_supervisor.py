"""The supervisor's side of its protocol with the job's pager."""

import json
import subprocess
import sys

from tests.jobs import scripted_pager

MIB = 1 << 20


def play(scenario: str, *command: str) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-P", scripted_pager.__file__, scenario, *(command or ("sleep", "60"))]
    return subprocess.run(words, check=False, capture_output=True, text=True, timeout=30)


def test_released_region_frees_remote_memory_but_not_its_number() -> None:
    _, _, refusal, *rest = play("regions").stdout.splitlines()
    assert "(--remote)" in refusal
    assert rest == ["freed 1", '{"region":{"number":2}}', "freed 0", "freed 2"]


def test_paged_job_gets_its_budget_warnings_and_one_summary() -> None:
    job = play("paging")
    assert 46 * MIB < json.loads(job.stdout)["local"]["most_bytes"] <= 48 * MIB
    warning, summary, installs, advice = job.stderr.splitlines()
    assert "faults took 0 install calls" in installs
    assert warning.startswith("weft: the local memory limit is exceeded: all {are} full. If this machine")
    assert "1.0 MiB remote; 10 pages were evicted" in summary
    assert summary.endswith("; 2 processes were paged")
    assert advice.startswith("weft: large was stalled")


def test_unconnected_process_lowers_the_budget() -> None:
    job = play("unconnected", sys.executable, "-c", "import time; held = b'x' * (48 << 20); time.sleep(60)")
    assert json.loads(job.stdout)["local"]["most_bytes"] < 64 * MIB


def test_failed_pager_kills_the_job() -> None:
    job = play("failure")
    assert job.returncode == 137
    assert "pager has failed: no descriptors" in job.stderr


def test_killed_supervisor_leaves_a_message() -> None:
    assert play("killed").stderr == "weft: `weft run` was killed, and the job's paged memory is lost with it\n"
