"""The suite `compressed`: unchanged programs under `weft run`, with and without the compressed tier.

    python -m benches.far.compressed [--megabits 1000] [--zram] [--share 0.5]... [PROGRAM]...

Lenders are on this machine, or behind a link of 1 Gbit/s between two network namespaces. CPU time is that of the
program with its pager, without the lenders. With `--zram`, swap to zram takes the place of the runs without the tier.
"""

import argparse
import math
import statistics
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from benches.far import unchanged
from benches.far.suite import PEAK_MIB, Environment
from benches.far.unchanged import LOCAL_BYTES_MIN, RUN_S_MAX, SHARES, ProgramFailed, Ran
from benches.far.zram import run_with_zram
from benches.rounds import Row, figure
from harness import network
from harness.clusters import lenders
from harness.swap import zram_area
from harness.unavailable import if_available

RANDOM = "random content"
PROGRAMS = {name: command for name, command in unchanged.PROGRAMS.items() if name not in unchanged.STATIC}
PROGRAMS[RANDOM] = "./noise"
THIRD = "≤ 0.33"
PROMISED = {"python objects": THIRD, "c, 2 threads": THIRD, RANDOM: "≤ 1.03"}
"""The time with the tier, divided by the time without it."""
ZRAM_PROMISED = "≤ 1.20"
TIER = "with tier"
LINK_MEGABITS = 1000
KILLED = Ran(math.inf, "", math.inf)
"""A run that the kernel ended for lack of memory."""


def run() -> list[Row]:
    """Run every program over loopback, and with half of its memory over the link and beside zram."""
    rows = compare(list(PROGRAMS), SHARES)
    with if_available("the link"):
        rows += compare([name for name in PROGRAMS if name != RANDOM], (0.5,), megabits=LINK_MEGABITS)
    with if_available("zram"):
        rows += compare(list(PROGRAMS), (0.5,), with_zram=True)
    return rows


def compare(names: Sequence[str], shares: Sequence[float], *, megabits: int = 0, with_zram: bool = False) -> list[Row]:
    """Print a line for each program and share. Without `megabits`, the lenders are reached over loopback."""
    if with_zram:
        with zram_area(LOCAL_BYTES_MIN):
            pass  # Raises before anything is prepared.
    other = "zram" if with_zram else "without"
    print(f"\nthe compressed tier, {f'{megabits} Mbit/s' if megabits else 'loopback'}; seconds (of CPU time)")
    print(f"{'':<34}" + "".join(f"{way:>18}" for way in ("ordinary", other, TIER)) + f"{'ratio':>8}", flush=True)
    rows = []
    with unchanged.workplace() as folder, _cluster(megabits) as (before, environment):
        for program in unchanged.installed(folder, {name: PROGRAMS[name] for name in names}):
            run_it = partial(unchanged.run_timed, folder, PROGRAMS[program])
            peak_bytes = unchanged.peak_bytes_of(folder, PROGRAMS[program])
            bound = THIRD if megabits and program != RANDOM else PROMISED.get(program, "")
            for share in shares:
                local_bytes = unchanged.local_bytes_of(peak_bytes, share)
                sizes = ("--local", str(local_bytes), "--remote", str(2 * peak_bytes))
                under = [*before, sys.executable, "-m", "weft.cli", "run", "--library", *sizes, "--"]
                without = partial(run_it, under, environment | {"WEFT_COMPRESSED_TIER": "off"})
                ways: dict[str, Callable[[], Ran]] = {
                    other: partial(_with_zram, run_it, local_bytes, peak_bytes) if with_zram else without,
                    TIER: partial(run_it, under, environment | {"WEFT_COMPRESSED_TIER": "on"}),
                }
                label = f"{program}, {share:.0%}" + ", link" * bool(megabits) + ", zram" * with_zram
                runs = unchanged.run_in_turn(label, run_it, ways, given_up={})
                rows += _show(label, ZRAM_PROMISED if with_zram else bound, list(runs.values()))
    return rows


@contextmanager
def _cluster(megabits: int) -> Iterator[tuple[list[str], Environment]]:
    """Two lenders: the words before a command that uses them, and its environment."""
    if not megabits:
        with lenders(PEAK_MIB) as environment:
            yield [], environment
        return
    with network.link():
        network.limit(megabits)
        with lenders(PEAK_MIB, 2, network.LENDER) as environment:
            yield network.BORROWER.command(), environment | {"WEFT_TRANSPORT": "tcp"}


def _with_zram(run_it: Callable[..., Ran], local_bytes: int, peak_bytes: int) -> Ran:
    try:
        return run_with_zram(run_it, local_bytes, peak_bytes)
    except ProgramFailed as why:
        print(f"with zram, {str(why)[:200]}")
        return KILLED


def _show(name: str, bound: str, runs: list[list[Ran]]) -> list[Row]:
    """Print a line. There is a row only if the program came to its end in both ways."""
    line = f"{name:<34}" + "".join(f"{_median(each):>18}" for each in runs)
    other, tier = ([ran.seconds for ran in each] for each in runs[1:])
    if max(other + tier) >= RUN_S_MAX:
        print(line, flush=True)
        return []
    row = Row(name, "s", bound, other, tier)
    print(f"{line}{figure(row.ratio):>8}" + "  MISSED" * (row.kept is False), flush=True)
    return [row]


def _median(runs: list[Ran]) -> str:
    seconds, cpu_s = statistics.median(ran.seconds for ran in runs), statistics.median(ran.cpu_s for ran in runs)
    if seconds >= RUN_S_MAX:
        return "killed" if seconds == KILLED.seconds else f"> {RUN_S_MAX}"
    return f"{figure(seconds)} ({figure(cpu_s)})"


def main() -> None:
    """Run the programs whose names begin with the arguments."""
    parser = argparse.ArgumentParser(prog="python -m benches.far.compressed")
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help="; ".join(PROGRAMS))
    parser.add_argument("--share", type=float, action="append", help="the part of its peak that is local")
    parser.add_argument("--megabits", type=int, default=0, help="the speed of a link to the lenders")
    parser.add_argument("--zram", action="store_true", help="compare with swap to zram; needs root")
    chosen = parser.parse_args()
    names = [name for name in PROGRAMS if name.startswith(tuple(chosen.programs) or "")]
    with if_available("the comparison"):
        compare(names, chosen.share or SHARES, megabits=chosen.megabits, with_zram=chosen.zram)


if __name__ == "__main__":
    main()
