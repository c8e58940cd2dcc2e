"""The suite `far`: each job with 100, 75, 50 and 25 % of its peak in local memory, as a ratio to all of it there.

Weft keeps the rest on two lenders, reached over TCP. Linux, with the same limit
in a control group, swaps it to zram or to a file. Lenders, zram and the job share this machine's CPUs. What this
machine does not allow is left out, with the reason.
"""

import os
import statistics
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path

from benches.far.jobs import JOBS
from benches.rounds import OUT, ProgramKilled, Row, Sample, figure, floor_program, heading, in_turn, measured, show
from benches.rounds import ROUNDS as ROUNDS_OF_ALL
from harness import clusters
from harness.cgroups import control_group
from harness.interrupts import ended_by_signals
from harness.swap import file_area, swapped_to, zram_area
from harness.unavailable import if_available

PEAK_MIB = int(os.environ.get("WEFT_BENCH_FAR_MIB", "256"))
"""The buffer of each job: 32 M int64."""
ROUNDS = min(ROUNDS_OF_ALL, 3)
"""A round takes four to five minutes."""
TURNS = 3
"""Runs in each round where something is promised, so that a minute of other load cannot decide the result."""
SHARES = (1.0, 0.75, 0.5, 0.25)
SORT_PROMISED = {0.75: "≤ 1.30", 0.5: "≤ 1.80", 0.25: "≤ 3.00"}
TRIES_MAX = 3
"""The kernel kills a program now and then while a busy disk does not take its pages."""

REGION = "far"
WEFT = "weft"
TRANSFER_BYTES = 64 << 20

Environment = dict[str, str]
Run = Callable[[str, float], Sample]
"""Runs a job with a share of its peak in local memory."""


def run() -> list[Row]:
    """Measures what this machine allows, and prints a line for each job and share."""
    print(f"\nfar memory: {PEAK_MIB} MiB a job; run time as a ratio to all local, median (minimum to maximum)")
    with ended_by_signals(), ExitStack() as stack:
        lenders = stack.enter_context(clusters.lenders(PEAK_MIB))
        ways = _ways(stack, lenders)
        print(f"{'':24}{'all local':>10}" + "".join(f"{way:>24}" for way in ways), flush=True)
        return [row for job in JOBS for row in _compare(job, ways)] + [_slow_faults(lenders), *_walks(lenders)]


def _ways(stack: ExitStack, lenders: Environment) -> dict[str, Run]:
    """How memory beyond the limit is kept, as far as this machine allows."""

    def region(job: str, share: float) -> Sample:
        return _program("program", job, PEAK_MIB, "region", REGION, share, environment=lenders)

    ways: dict[str, Run] = {WEFT: region}
    area_bytes = 2 * (PEAK_MIB << 20)  # A page that came back keeps its place until the area is half full.
    areas: dict[str, Callable[[], AbstractContextManager[Path]]] = {
        "swap to zram": lambda: zram_area(area_bytes),
        "swap to a file": lambda: file_area(OUT.absolute() / f"swap-{os.getpid()}", area_bytes),
    }
    for name, area in areas.items():
        with if_available(name):
            ways[name] = _swapping(stack.enter_context(area()))
    return ways


def _compare(job: str, ways: dict[str, Run]) -> list[Row]:
    """Runs the job everywhere, round after round. Leaves out where Linux ran out of memory."""
    rows = {
        (share, way): Row(f"{job}, {share:.0%}, {way}", "s", _promised(job, share, way))
        for share in SHARES
        for way in ways
    }
    for _ in range(ROUNDS):
        for share, way in list(rows):
            row = rows[share, way]
            for _ in range(TURNS if row.bound else 1):
                if way == WEFT:
                    # Right before: the machine's speed changes within seconds.
                    local = _program("program", job, PEAK_MIB, "ordinary")
                try:
                    sample = ways[way](job, share)
                except ProgramKilled:
                    if way == WEFT:
                        raise
                    del rows[share, way]
                    break
                if (sample["result"], sample["checksum"]) != (local["result"], local["checksum"]):
                    raise SystemExit(f"{row.name}: the result differs from that in ordinary memory; please report this")
                row.floor.append(local["seconds"])
                row.weft.append(sample["seconds"])
    for share in SHARES:
        _show(f"{job}, {share:.0%}", [rows.get((share, way)) for way in ways])
    return list(rows.values()) + _beside_a_file(job, rows)


def _show(name: str, rows: list[Row | None]) -> None:
    seconds = next((f"{figure(statistics.median(row.floor))} s" for row in rows if row), "")
    cells = "".join(f"{_spread(row) if row else 'killed: no memory':>24}" for row in rows)
    missed = "".join(f"  MISSED {row.bound}" for row in rows if row and row.kept is False)
    print(f"{name:<24}{seconds:>10}{cells}{missed}", flush=True)


def _spread(row: Row) -> str:
    ratios = [weft / floor for weft, floor in zip(row.weft, row.floor, strict=True)]
    return f"{row.ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def _promised(job: str, share: float, way: str) -> str:
    return SORT_PROMISED.get(share, "") if job == "sort" and way == WEFT else ""


def _beside_a_file(job: str, rows: dict[tuple[float, str], Row]) -> list[Row]:
    """Weft is never slower than swap to a file."""
    pairs = [(share, rows.get((share, WEFT)), rows.get((share, "swap to a file"))) for share in SHARES if share < 1]
    return [
        Row(f"{job}, {share:.0%}, weft beside swap to a file", "s", "≤ 1.00", floor=file.weft, weft=weft.weft)
        for share, weft, file in pairs
        if weft and file
    ]


def _swapping(area: Path) -> Run:
    """Jobs in a control group, with the area for what is beyond its limit."""

    def limited(job: str, share: float) -> Sample:
        for _ in range(TRIES_MAX - 1):
            with suppress(ProgramKilled):
                return once(job, share)
        return once(job, share)

    def once(job: str, share: float) -> Sample:
        with swapped_to(area), control_group() as group:
            return _program("program", job, PEAK_MIB, "limited", group, share)

    with swapped_to(area), control_group():
        pass  # Finds out now what this machine does not allow.
    return limited


def _slow_faults(lenders: Environment) -> Row:
    """Random faults during eviction: p99 beside three times the median and the time of a batch in order."""
    row = Row("random faults, p99", "us", "≤ 1.00")
    for _ in range(ROUNDS):
        sample = _program("faults", REGION, PEAK_MIB, environment=lenders)
        row.floor.append(sample["bound_us"])
        row.weft.append(sample["p99_us"])
    heading("faults during eviction (floor: three medians and a batch)")
    show(row)
    return row


def _walks(lenders: Environment) -> list[Row]:
    """The rates of walks during eviction, beside a transfer over loopback.

    The bounds are 2 and 1.5 GB/s on a machine whose loopback moves 7.
    """
    heading("walks during eviction (floor: one transfer after the other)")
    rows = {
        "read_gb_per_s": Row("a walk that reads", "GB/s", "≥ 0.29"),
        "changed_gb_per_s": Row("one that changes all", "GB/s", "≥ 0.21"),
    }

    def transfer() -> Sample:
        return dict.fromkeys(rows, floor_program("net", "read", TRANSFER_BYTES, 9, "cubic", 0)["gb_per_s"])

    def walks() -> Sample:
        return _program("walks", REGION, PEAK_MIB, environment=lenders)

    return in_turn(rows, transfer, walks)


def _program(module: str, *arguments: object, environment: Environment | None = None) -> Sample:
    return measured([sys.executable, "-m", f"benches.far.{module}", *map(str, arguments)], environment)
