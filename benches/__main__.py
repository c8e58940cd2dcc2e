"""`make bench`: paging, many threads, shared ranges, far memory, transfers under both congestion controls, under TLS
and between neighbours, the registry, the control plane, journals, commitments, receipts, replicas, the owner of a
lender, unpacking, slow links, arrays and many hosts.

It prints a table and writes all samples as JSON.

Each floor program runs alternately with Weft. So the ratios stay comparable while the machine's speed changes.
"""

import argparse
import os
import platform
import time
from functools import partial
from pathlib import Path

from benches import (
    budgets,
    commitments,
    control,
    journals,
    neighbours,
    owner,
    receipts,
    registry,
    replicas,
    tls,
    unpack,
)
from benches.arrays import suite as arrays
from benches.far import orders
from benches.far import suite as far
from benches.hosts import suite as hosts
from benches.jobs import suites as small_jobs
from benches.links import suite as links
from benches.ranges import suite as ranges
from benches.rounds import ROUNDS, Row, busy_process, end_run, floor_program, heading, in_turn, weft_program
from benches.threads import suite as threads
from benches.timed_transfers import COUNTS, row_of
from weft.model.constants import KIB, MIB

PAGED_RANDOM, PAGED_IN_ORDER = 6_000, 131_072
READS_PROMISED = {4 * KIB: "≤ 1.30", MIB: "≥ 0.85", 64 * MIB: "≥ 0.85"}


def paging() -> list[Row]:
    heading(f"paging (a touch from Python; {PAGED_RANDOM} random pages, {PAGED_IN_ORDER} in order; cubic)")
    os.environ["WEFT_TCP_CONGESTION"] = "cubic"
    rows = random_page("random, one CPU", "≤ 1.30", "one_cpu")
    # With a CPU to spare, Weft polls, so the floor does too.
    rows += random_page("random, default", "", "unpinned", wait="spin")
    rows += random_page("random, served inline", "", "unpinned", "inline", wait="spin")
    rows += random_page("default, sleeping floor", "≤ 0.75", "unpinned")
    rows += random_page("inline, sleeping floor", "≤ 1.30", "unpinned", "inline")
    with busy_process():
        rows += random_page("default, a CPU busy", "", "unpinned")
        rows += random_page("inline, a CPU busy", "", "unpinned", "inline")
    rows += in_turn(
        {"pages_per_s": Row("in order, default", "pages/s", "≥ 0.75")},
        lambda: floor_program("paging", "unpinned", "in_order", 64, 1, PAGED_IN_ORDER, "cubic"),
        lambda: weft_program("fault", "unpinned", "in_order", PAGED_IN_ORDER),
    )
    rows += in_turn(
        {"pages_per_s": Row("backwards (in order)", "pages/s", "≥ 0.75")},
        lambda: weft_program("fault", "unpinned", "in_order", PAGED_IN_ORDER),
        lambda: weft_program("fault", "unpinned", "backwards", PAGED_IN_ORDER),
    )
    return rows


def random_page(name: str, bound: str, placement: str, *inline: str, wait: str = "block") -> list[Row]:
    handler = "inline" if inline else "thread"
    return in_turn(
        {"p50_us": Row(name, "µs", bound)},
        lambda: floor_program("paging", placement, "random", 1, 0, PAGED_RANDOM, "cubic", handler, wait),
        lambda: weft_program("fault", placement, "random", PAGED_RANDOM, *inline),
    )


def transfers(congestion: str, buffer_kib: int) -> list[Row]:
    buffers = f"floor with {buffer_kib} KiB buffers" if buffer_kib else "the kernel's own buffers"
    heading(f"one-sided, from Python, loopback, {congestion} ({buffers})")
    os.environ["WEFT_TCP_CONGESTION"] = congestion
    rows: list[Row] = []
    for operation in ("read", "write"):
        for size_bytes, count in COUNTS.items():
            rows += in_turn(
                row_of(operation, size_bytes, READS_PROMISED.get(size_bytes, "") if operation == "read" else ""),
                partial(floor_program, "net", operation, size_bytes, count, congestion, buffer_kib),
                partial(weft_program, "move", operation, size_bytes, count),
            )
    rows += in_turn(
        {"gb_per_s": Row("read sixteen 4 KiB", "GB/s", "")},
        lambda: floor_program("net", "read", 64 * KIB, 3_000, congestion, buffer_kib),
        lambda: weft_program("move", "read", 4 * KIB, 3_000, 16),
    )
    return rows


SUITES = {
    "paging": paging,
    "threads": threads.run,
    "ranges": ranges.run,
    "cubic": lambda: transfers("cubic", 0),
    "bbr": lambda: transfers("bbr", 128),
    "tls": tls.run,
    "neighbours": neighbours.run,
    "registry": registry.run,
    "control": control.run,
    "budgets": budgets.run,
    "journals": journals.run,
    "commitments": commitments.run,
    "receipts": receipts.run,
    "replicas": replicas.run,
    "owner": owner.run,
    "unpack": unpack.run,
    "far": far.run,
    "programs": small_jobs.programs,
    "compressed": small_jobs.compressed,
    "orders": orders.run,
    "links": links.run,
    "arrays": arrays.run,
    "hosts": hosts.run,
}


def cpu_ticks() -> tuple[int, int]:
    """The CPU time since this machine's start: what the host withheld, and all of it."""
    ticks = [int(number) for number in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
    return ticks[7], sum(ticks)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m benches", description="Measures Weft beside its floors.")
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"{', '.join(SUITES)}; all of them without one")
    wanted = parser.parse_args(arguments).suites or list(SUITES)
    if unknown := [name for name in wanted if name not in SUITES]:
        parser.error(f"no suite is called {unknown[0]}; there are {', '.join(SUITES)}")
    started = time.time()
    machine = platform.processor() or platform.machine()
    print(f"{machine}, {os.cpu_count()} CPUs, Linux {platform.release()}, {ROUNDS} rounds")
    withheld_before, all_before = cpu_ticks()
    results = {name: [vars(row) | {"ratio": row.ratio, "kept": row.kept} for row in SUITES[name]()] for name in wanted}
    withheld, ticks = cpu_ticks()
    share = (withheld - withheld_before) / (ticks - all_before)
    print(f"\nThe host withheld {share:.1%} of the CPU time. Figures of a run with more than a few percent vary.")
    missed = [row["name"] for rows in results.values() for row in rows if row["kept"] is False]
    end_run("bench.json", {"at": started, "rounds": ROUNDS, "withheld_cpu_share": share, "suites": results}, missed)


if __name__ == "__main__":
    main()
