"""Runs each job of jobs.toml under `weft run` without sizes, in a cgroup of 65% of its native peak. Needs root.

    python -m tests.suites.out_of_memory [--native] [NAME...]

A job is rescued if it gives its native output within ten times its native time, or sooner than with a swap file. Each
runs twice: with a lender outside the cgroup, and without a cluster. The status is 0 if 85% of the jobs are rescued, no
fewer without a cluster, none gives a wrong result, and Weft names a cause for each of the others.
WEFT_HIDE_KERNEL_FEATURES=after-6.1 selects eviction by copying.
"""

import argparse
import os
import re
import secrets
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from enum import StrEnum

from harness.swap import file_area, swapped_to
from tests.process.ordinary_user import HOME
from tests.suites.out_of_memory.confined_run import Outcome, run_confined
from tests.suites.out_of_memory.jobs import CACHE, Job, prepare, read_jobs
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

_LIMIT_PERCENT = 65
_RESCUED_PERCENT = 85
_SLOWDOWN_MAX = 10
_SLOWDOWN_STOPPED = 15
_PEAK_BYTES_MIN = 1 << 30
_NATIVE_TIMEOUT_S = 300
_LENT_BYTES = 6 << 30
_RUNS_MAX = 5
_UNPAGED = "weft: nothing was paged"
_ROUTINE = re.compile("weft: (using the LD_PRELOAD|no other machine lends)")
_CAUSE = re.compile(r"weft: .*(OOM-killed|stays local|limit is exceeded|stalled on memory for \d+% of the last)")
"""Warnings that a user gets without -v."""


class Verdict(StrEnum):
    RESCUED = "rescued"
    EXPLAINED = "failed with a cause"
    UNEXPLAINED = "FAILED WITHOUT A CAUSE"
    WRONG = "WRONG OUTPUT"


def run_native(job: Job) -> Outcome:
    """Right before each paged run, because the speed of a shared machine varies from hour to hour."""
    prepare(job)
    native = run_confined(job, _NATIVE_TIMEOUT_S)
    if native.status != 0:
        raise SystemExit("\n".join([f"{job.name} fails without Weft, status {native.status}", *native.messages[-5:]]))
    small = ", which is BELOW 1 GiB" if native.peak_bytes < _PEAK_BYTES_MIN else ""
    print(f"{job.name}: native {native.seconds:.1f} s, peak {native.peak_bytes >> 20} MiB{small}", flush=True)
    return native


def weft_run(settings: dict[str, str]) -> list[str]:
    """The words before a command."""
    kept = {name: os.environ[name] for name in os.environ.keys() - OWN_SETTINGS if name.startswith("WEFT_")}
    variables = map("=".join, (kept | settings | {"WEFT_DATA_DIR": HOME}).items())
    return ["env", *variables, sys.executable, "-m", "weft.cli", "run", "-v", "--"]


@contextmanager
def with_lender() -> Iterator[list[str]]:
    shared = {"WEFT_SECRET": secrets.token_hex(16), "WEFT_TRANSPORT": "tcp"}
    with Crew(shared, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew, {"WEFT_ENCRYPTION": "off"})
        start_node(crew, "lender", url, _LENT_BYTES)
        yield weft_run(shared | {COORDINATOR: url, "WEFT_RUN_DISK": "off"})


MODES = {"lender": with_lender, "disk": lambda: nullcontext(weft_run({}))}


def run_swapped(job: Job, native: Outcome, timeout_s: float) -> Outcome:
    """With the same limit, a swap file and no Weft."""
    with file_area(CACHE / "swap", _LENT_BYTES) as area, swapped_to(area):
        return run_confined(job, timeout_s, limit_for(native), may_swap=True)


def limit_for(native: Outcome) -> int:
    return native.peak_bytes * _LIMIT_PERCENT // 100


def judge(native: Outcome, paged: Outcome, swapped: Outcome | None) -> Verdict:
    """`swapped` is given if the paged run was too slow. It was stopped after the same time."""
    if paged.status == 0 and paged.digest != native.digest:
        return Verdict.WRONG
    if paged.status == 0 and (swapped is None or swapped.status is None):
        return Verdict.RESCUED
    return Verdict.EXPLAINED if any(map(_CAUSE.match, paged.messages)) else Verdict.UNEXPLAINED


def describe(outcome: Outcome, native: Outcome) -> str:
    ending = "stopped" if outcome.status is None else f"status {outcome.status}"
    return f"{ending} after {outcome.seconds:.1f} s, {outcome.seconds / native.seconds:.1f} times native"


def run_until_paged(job: Job, native: Outcome, mode: str) -> Outcome:
    """The peak of some jobs varies. A run that fits by chance would count for its mode, without having used it."""
    for _ in range(_RUNS_MAX):
        # A job that is killed leaves its remote memory reserved, so each has its own cluster.
        with MODES[mode]() as prefix:
            paged = run_confined(job, _SLOWDOWN_STOPPED * native.seconds, limit_for(native), prefix)
        if paged.digest != native.digest or not any(line.startswith(_UNPAGED) for line in paged.messages):
            break
    return paged


def run_paged(job: Job, native: Outcome, mode: str) -> Verdict:
    paged = run_until_paged(job, native, mode)
    is_slow = paged.status == 0 and paged.seconds > _SLOWDOWN_MAX * native.seconds
    swapped = run_swapped(job, native, paged.seconds) if is_slow else None
    verdict = judge(native, paged, swapped)
    result = f"{job.name}, {mode}: {verdict}; {describe(paged, native)}; cgroup {limit_for(native) >> 20} MiB"
    if swapped is not None:
        result += f"; with swap, {describe(swapped, native)}"
    own = [line for line in paged.messages if line.startswith("weft:") and not _ROUTINE.match(line)]
    others = [line for line in paged.messages if paged.status and not line.startswith("weft:")]
    print(result, *own, *others[-3:], sep="\n    ", flush=True)
    return verdict


def main() -> int:
    jobs = read_jobs()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(jobs))
    parser.add_argument("--native", action="store_true", help="only run natively")
    options = parser.parse_args()
    if unknown := set(options.names) - set(jobs):
        parser.error(f"no such job: {', '.join(sorted(unknown))}")
    if os.geteuid() != 0:
        parser.error("run this as root, to create cgroups and to become an ordinary user")
    os.umask(0o022)
    verdicts = {mode: Counter[Verdict]() for mode in MODES}
    for name in options.names or jobs:
        native = run_native(jobs[name])
        for mode in () if options.native else MODES:
            verdicts[mode][run_paged(jobs[name], native, mode)] += 1
    for mode, counts in verdicts.items():
        print(f"{mode}:", ", ".join(f"{count} {verdict}" for verdict, count in counts.items()))
    lender, disk = (verdicts[mode][Verdict.RESCUED] for mode in MODES)
    has_enough = disk >= lender and 100 * lender >= _RESCUED_PERCENT * verdicts["lender"].total()
    has_faults = any(counts[Verdict.UNEXPLAINED] + counts[Verdict.WRONG] for counts in verdicts.values())
    return int(not has_enough or has_faults)


if __name__ == "__main__":
    sys.exit(main())
