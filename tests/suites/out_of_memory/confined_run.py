"""Runs a job once, as an ordinary user in its own cgroup."""

import hashlib
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from harness.cgroups import control_group, limit_file
from tests.process.ordinary_user import USER, as_ordinary_user
from tests.suites.out_of_memory.jobs import Job, bash
from weft.jobs.swap.control_group import ControlGroup

_SAMPLE_S = 0.02
_EXIT_S = 10.0
"""After SIGTERM, `weft run` has this long to print its summary."""


class Outcome(msgspec.Struct, frozen=True):
    status: int | None
    """None if it was stopped at the time limit."""
    seconds: float
    peak_bytes: int
    digest: str
    messages: list[str]


def run_confined(
    job: Job, timeout_s: float, limit_bytes: int | None = None, prefix: Sequence[str] = (), *, may_swap: bool = False
) -> Outcome:
    """Run the job, with the words of `prefix` before its command. Its files stay in its folder until the next run."""
    folder = job.folder / "out"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    shutil.chown(folder, USER)
    # Every run finds its input in the page cache.
    subprocess.run(["find", job.inputs, "-type", "f", "-exec", "cat", "{}", "+"], stdout=subprocess.DEVNULL, check=True)
    # The job shares this network namespace with the lender.
    user = [word for word in as_ordinary_user(may_serve_faults=False) if word != "--net"]
    with control_group() as group, (folder / "stdout").open("wb") as output, (folder / "stderr").open("wb") as errors:
        if limit_bytes is not None:
            limit_file(group).write_text(str(limit_bytes))
        if not may_swap:
            _forbid_swap(group)
        process = subprocess.Popen(
            [*user, "env", f"--chdir={folder}", *prefix, *bash(job.run)],
            env=job.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            preexec_fn=ControlGroup(group).add_this_process,
        )
        seconds, peak_bytes = _wait(process, group, timeout_s)
        if (status := process.poll()) is None:
            process.terminate()
            _wait(process, group, _EXIT_S)
    process.wait()
    digest = hashlib.sha256((folder / "stdout").read_bytes()).hexdigest()
    return Outcome(status, seconds, peak_bytes, digest, (folder / "stderr").read_text(errors="replace").splitlines())


def _forbid_swap(group: Path) -> None:
    for name in ("memory.swappiness", "memory.swap.max"):
        if (group / name).exists():
            (group / name).write_text("0")


def _wait(process: subprocess.Popen[bytes], group: Path, timeout_s: float) -> tuple[float, int]:
    """The time until it exits or times out, and the cgroup's peak of anonymous and shared memory."""
    began_s, peak_bytes = time.monotonic(), 0
    while process.poll() is None and time.monotonic() - began_s < timeout_s:
        sizes = map(str.split, (group / "memory.stat").read_text().splitlines())
        peak_bytes = max(peak_bytes, sum(int(size) for name, size in sizes if name in ("rss", "anon", "shmem")))
        time.sleep(_SAMPLE_S)
    return time.monotonic() - began_s, peak_bytes
