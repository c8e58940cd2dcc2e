"""Runs a command once: times it, digests its output, and samples its anonymous resident memory."""

import hashlib
import os
import re
import resource
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from benches.jobs.catalogue import THREAD_SETTINGS
from harness.processes import cpu_s_of, open_process
from harness.waiting import is_readable

SAMPLE_S = 0.05
TIMED_OUT, KILLED = "timed out", "killed"
_SMALL_BYTES = 8 << 20


@dataclass(frozen=True)
class Launch:
    """How to start a job."""

    supervisor: Sequence[str] = ()
    """The command that starts it, such as `weft run`."""
    environment: Mapping[str, str] = field(default_factory=dict)
    groups: Sequence[Path] = ()
    """The cgroups that it runs in."""


@dataclass(frozen=True)
class Outcome:
    """One run. `failure` is empty if it exited with status 0."""

    seconds: float
    peak_bytes: int
    digest: str
    failure: str
    messages: str
    cpu_s: float = 0.0
    """Of the job and its supervisor."""
    lenders_cpu_s: float = 0.0
    major_faults: int = 0
    swapped_in_pages: int = 0
    """Of the whole machine."""


def timed(command: Sequence[str]) -> list[str]:
    """Return a command that reports its own duration, which then excludes the start and exit of a supervisor."""
    return ["bash", "-c", 'TIMEFORMAT="the job took %R s"; time "$@"', "bash", *command]


def run_sampled(command: Sequence[str], folder: Path, launch: Launch, timeout_s: float) -> Outcome:
    """Run the command in `folder`, and kill it with all of its processes after `timeout_s`."""

    def enter_groups() -> None:
        for group in launch.groups:
            (group / "cgroup.procs").write_text(str(os.getpid()))

    children_s, lenders_s = _children_cpu_s(), _lenders_cpu_s()
    major_faults, swapped_in_pages = _major_faults(), _swapped_in_pages()
    with (folder / "output").open("wb") as output, (folder / "messages").open("wb") as messages:
        began_s, peak_bytes, has_exited = time.monotonic(), 0, False
        process = subprocess.Popen(
            [*launch.supervisor, *command],
            cwd=folder,
            env=os.environ | THREAD_SETTINGS | dict(launch.environment),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=messages,
            preexec_fn=enter_groups,
        )
        exited = open_process(process.pid)
        try:
            while not has_exited and time.monotonic() - began_s < timeout_s:
                sampled = _process_tree(process.pid)[1 if launch.supervisor else 0 :]
                supervisor_bytes = _anonymous_bytes([process.pid]) if launch.supervisor else 0
                peak_bytes = max(peak_bytes, supervisor_bytes + _anonymous_bytes(sampled))
                has_exited = is_readable(exited, SAMPLE_S)
            seconds = time.monotonic() - began_s
        finally:
            os.close(exited)
            for member in reversed(_process_tree(process.pid)):
                with suppress(ProcessLookupError):
                    os.kill(member, signal.SIGKILL)
            status = process.wait(timeout_s + 60)
    said = (folder / "messages").read_text(errors="replace")
    reported = re.search(r"^the job took ([\d.]+) s$", said, re.MULTILINE)
    return Outcome(
        seconds=float(reported[1]) if reported and has_exited else seconds,
        peak_bytes=peak_bytes,
        digest=hashlib.sha256((folder / "output").read_bytes()).hexdigest(),
        failure=_described(status) if has_exited else TIMED_OUT,
        messages=said[-4000:],
        cpu_s=_children_cpu_s() - children_s,
        lenders_cpu_s=_lenders_cpu_s() - lenders_s,
        major_faults=_major_faults() - major_faults,
        swapped_in_pages=_swapped_in_pages() - swapped_in_pages,
    )


def _major_faults() -> int:
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_majflt


def _swapped_in_pages() -> int:
    """From a device or from zswap."""
    counts = dict(line.split() for line in Path("/proc/vmstat").read_text().splitlines())
    return int(counts.get("pswpin", 0)) + int(counts.get("zswpin", 0))


def _children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def _lenders_cpu_s() -> float:
    """Of the lenders that this process has started."""
    cpu_s = 0.0
    for process in _process_tree(os.getpid()):
        with suppress(OSError):
            if b"weft.agent" in Path(f"/proc/{process}/cmdline").read_bytes():
                cpu_s += cpu_s_of(process)
    return cpu_s


def _described(status: int) -> str:
    if status in (-signal.SIGKILL, 128 + signal.SIGKILL):
        return KILLED
    return f"exit status {status}" if status else ""


def _process_tree(root: int) -> list[int]:
    """A process and its descendants, parents first."""
    members = [root]
    for member in members:
        with suppress(OSError):
            for thread in Path(f"/proc/{member}/task").iterdir():
                with suppress(OSError):
                    members.extend(int(child) for child in (thread / "children").read_text().split())
    return members


def _anonymous_bytes(processes: Sequence[int]) -> int:
    """Dividing shared pages among processes takes a scan that slows them, so it is done only if several are large."""
    sizes = [_read_bytes(process, "status", "RssAnon:") for process in processes]
    if sum(size > _SMALL_BYTES for size in sizes) > 1:
        sizes = [_read_bytes(process, "smaps_rollup", "Pss_Anon:") for process in processes]
    return sum(sizes)


def _read_bytes(process: int, file: str, name: str) -> int:
    """0 for a process that has exited."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{process}/{file}").read_text().partition(name)[2].split()[0]) << 10
    return 0
