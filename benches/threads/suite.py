"""The suite `threads`: page faults of 1 to 64 threads, at round trips of up to 2 ms.

Random faults are compared with a minimal event loop (`floor/threads.c`), concurrent scans with a single scan, and
faults beside a stopped lender with the same faults while it runs. Paging by signals is compared with userfaultfd.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benches.rounds import Row, Sample, beside, heading, in_turn, measured
from benches.threads.program import REGION_MIB
from harness import network
from harness.clusters import lenders
from harness.unavailable import if_available

_PROGRAM = (sys.executable, "-m", "benches.threads.program")
_ROUND_TRIPS_MS = (0.0, 0.5, 2.0)
_MANY = (16, 64)


def run() -> list[Row]:
    """Prints and returns the measured rows; none where this machine allows no namespaces."""
    heading(f"many threads ({REGION_MIB} MiB; floor of scans: one scan; floor of a stopped lender: all three running)")
    with if_available("all of it"):
        rows = [row for round_trip_ms in _ROUND_TRIPS_MS for row in _rows(round_trip_ms)]
        return [*rows, *stopped_rows(0.5), *signal_rows(0.5)]
    return []


@contextmanager
def _cluster(round_trip_ms: float, count: int) -> Iterator[Callable[..., Sample]]:
    """Lenders that hold the region, behind a link. Yields a function that runs a job on the other machine."""
    with network.link(round_trip_ms / 2), lenders(REGION_MIB + 64, count, network.LENDER) as environment:

        def job(*arguments: object, **settings: str) -> Sample:
            return measured(network.BORROWER.command(*_PROGRAM, *map(str, arguments)), environment | settings)

        job("fill")
        yield job


def _rows(round_trip_ms: float) -> Iterator[Row]:
    with _cluster(round_trip_ms, 1) as job, beside(network.LENDER.command(*_PROGRAM, "lend_floor")):
        for threads in (1, *_MANY):
            row = Row(f"{round_trip_ms:g} ms, {threads} at random", "1/s", "≥ 0.70" if round_trip_ms else "")
            yield from in_turn({"rate": row}, partial(job, "floor", threads), partial(job, "faults", threads))
        for threads in _MANY:
            row = Row(f"{round_trip_ms:g} ms, {threads} scans", "MB/s", "≥ 0.80" if round_trip_ms else "")
            yield from in_turn({"rate": row}, partial(job, "scans", 1), partial(job, "scans", threads))


def stopped_rows(round_trip_ms: float) -> list[Row]:
    """Faults on the pages of two lenders, while the third runs and while it is stopped."""
    with _cluster(round_trip_ms, 3) as job:
        row = Row(f"{round_trip_ms:g} ms, a lender stopped", "1/s", "≥ 0.80")
        running, stopped = (partial(job, "beside_stopped", _MANY[0], pid) for pid in (0, _process_of("lender0")))
        return in_turn({"rate": row}, running, stopped)


def signal_rows(round_trip_ms: float) -> Iterator[Row]:
    """Random faults and a scan without userfaultfd. The floor is the same job with it."""
    jobs = ("faults", 1, "1/s"), ("faults", _MANY[0], "1/s"), ("scans", 1, "MB/s")
    with _cluster(round_trip_ms, 1) as job:
        for name, threads, unit in jobs:
            row = Row(f"{round_trip_ms:g} ms, signals, {name} of {threads}", unit, "≥ 0.80" if name == "faults" else "")
            floor = partial(job, name, threads)
            yield from in_turn({"rate": row}, floor, partial(floor, WEFT_HIDE_KERNEL_FEATURES="userfaultfd"))


def _process_of(lender: str) -> int:
    processes = network.LENDER.processes()
    (pid,) = (pid for pid in processes if lender in Path(f"/proc/{pid}/cmdline").read_text().split("\0"))
    return pid
