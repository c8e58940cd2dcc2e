"""The suite `compressed`: unchanged programs under `weft run`, with and without the compressed tier.

    python -m benches.far.compressed [--megabits 1000] [--zram] [--share 0.5]... [PROGRAM]...

Lenders are on this machine, or behind a link of 1 Gbit/s between two network namespaces. CPU time is that of the
program with its pager, without the lenders. zram's own memory is not counted by a control group, so the group's limit
is lowered by what zram took in a first run.
"""

import argparse
import os
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benches.far import unchanged
from benches.far.suite import PEAK_MIB, Environment, ended_by_signals, two_lenders
from benches.far.swap import swapped_to, zram_area
from benches.far.unavailable import Unavailable
from benches.far.unchanged import LOCAL_BYTES_MIN, ROUNDS, RUN_S_MAX, SHARES, ProgramFailed, Ran, TooSlow
from benches.links import network
from benches.links.lender import lenders
from benches.rounds import Row, figure

RANDOM = "random content"
PROGRAMS = {name: command for name, command in unchanged.PROGRAMS.items() if name not in unchanged.STATIC}
PROGRAMS[RANDOM] = "./noise"
THIRD = "≤ 0.33"
PROMISED = {"python objects": THIRD, "c, 2 threads": THIRD, RANDOM: "≤ 1.03"}
"""The time with the tier, divided by the time without it."""
WAYS = {"without": "off", "with tier": "on"}
LINK_MEGABITS = 1000
_ZRAM_PEAK = 4
"""The place of `mem_used_max` in `mm_stat`."""
_ZRAM_PLAIN_BYTES_MIN = 4 << 20


def run() -> list[Row]:
    """Run every program over loopback, and with half of its memory over the link."""
    rows = compare(list(PROGRAMS), SHARES, 0, with_zram=True)
    try:
        return rows + compare([name for name in PROGRAMS if name != RANDOM], (0.5,), LINK_MEGABITS)
    except Unavailable as why:
        print(f"the link is left out: {why}")
        return rows


def compare(names: Sequence[str], shares: Sequence[float], megabits: int, *, with_zram: bool = False) -> list[Row]:
    """Print a line for each program and share. Without `megabits`, the lenders are reached over loopback."""
    print(f"\nthe compressed tier, {f'{megabits} Mbit/s' if megabits else 'loopback'}; seconds (of CPU time)")
    print(f"{'':<28}" + "".join(f"{way:>18}" for way in ("ordinary", *WAYS)) + f"{'ratio':>8}")
    rows = []
    with (
        ended_by_signals(),
        tempfile.TemporaryDirectory(dir=os.environ.get("WEFT_BENCH_OUT", "benches")) as name,
        _cluster(megabits) as (before, environment),
    ):
        folder = Path(name).absolute()
        unchanged.prepare(folder)
        for program in names:
            if (needed := unchanged.missing(folder, PROGRAMS[program])) is not None:
                print(f"{program} is left out: {needed} is not installed")
                continue
            peak_bytes = unchanged.peak_bytes_of(folder, PROGRAMS[program])
            for share in shares:
                local_bytes = max(LOCAL_BYTES_MIN, int(peak_bytes * share) & -4096)
                sizes = ("--local", str(local_bytes), "--remote", str(2 * peak_bytes))
                under = [*before, sys.executable, "-m", "weft.cli", "run", "--library", *sizes, "--"]
                runs = _in_turn(folder, PROGRAMS[program], under, environment)
                bound = THIRD if megabits and program != RANDOM else PROMISED.get(program, "")
                rows.append(_show(f"{program}, {share:.0%}" + ", link" * bool(megabits), bound, runs))
                if with_zram:
                    run_it = partial(unchanged.run_timed, folder, PROGRAMS[program])
                    rows += _beside_zram(rows[-1], run_it, local_bytes, peak_bytes)
    return rows


@contextmanager
def _cluster(megabits: int) -> Iterator[tuple[list[str], Environment]]:
    """Two lenders: the words before a command that uses them, and its environment."""
    if not megabits:
        with two_lenders() as environment:
            yield [], environment
        return
    with network.link():
        network.limit(megabits)
        with lenders(PEAK_MIB, 2) as environment:
            yield network.on(network.BORROWER), environment | {"WEFT_TRANSPORT": "tcp"}


def _in_turn(folder: Path, command: str, under: list[str], environment: Environment) -> dict[str, list[Ran]]:
    runs: dict[str, list[Ran]] = {way: [] for way in ("ordinary", *WAYS)}
    for _ in range(ROUNDS):
        plain = unchanged.run_timed(folder, command)
        runs["ordinary"].append(plain)
        for way, setting in WAYS.items():
            ran = Ran(RUN_S_MAX, plain.digest, 0.0)
            # What was too slow once is not waited for again.
            if all(before.seconds < RUN_S_MAX for before in runs[way]):
                try:
                    ran = unchanged.run_timed(folder, command, under, environment | {"WEFT_COMPRESSED_TIER": setting})
                except TooSlow:
                    print(f"{command}, {way}: more than {RUN_S_MAX} s")
            if ran.digest != plain.digest:
                raise SystemExit(f"{command}, {way}: the output is not that of the ordinary run; please report it")
            runs[way].append(ran)
    return runs


def _beside_zram(tier: Row, run_it: Callable[..., Ran], local_bytes: int, peak_bytes: int) -> list[Row]:
    """Run the program with swap to zram, in as much memory as the tier had."""
    try:
        with zram_area(2 * peak_bytes) as area, swapped_to(area):
            on_top = unchanged.run_limited(local_bytes, run_it)
            taken_bytes = int(Path("/sys/block", area.name, "mm_stat").read_text().split()[_ZRAM_PEAK])
            # Each byte that the group loses goes to zram too, and takes this part of a byte there.
            part = taken_bytes / max(1, peak_bytes - local_bytes)
            plain_bytes = int((local_bytes - part * peak_bytes) / (1 - part)) & -4096 if part < 1 else 0
            print(f"  zram with {taken_bytes >> 20} MiB on top: {figure(on_top.seconds)} ({figure(on_top.cpu_s)})")
            if plain_bytes < _ZRAM_PLAIN_BYTES_MIN:
                print("  zram within the limit: the program does not fit")
                return []
            runs = [unchanged.run_limited(plain_bytes, run_it) for _ in range(ROUNDS)]
    except (Unavailable, ProgramFailed, TooSlow) as why:
        print(f"  zram: {str(why)[:100] or 'too slow'}")
        return []
    row = Row(f"{tier.name}, beside zram", "s", "≤ 1.20", [ran.seconds for ran in runs], tier.weft)
    took = f"{figure(statistics.median(row.floor))} ({figure(statistics.median(ran.cpu_s for ran in runs))})"
    print(f"  zram within the limit: {took}; ratio {figure(row.ratio)}" + "  MISSED" * (not row.kept), flush=True)
    return [row]


def _show(name: str, bound: str, runs: dict[str, list[Ran]]) -> Row:
    row = Row(name, "s", bound, *([ran.seconds for ran in runs[way]] for way in WAYS))
    line = f"{name:<28}"
    for each in runs.values():
        seconds, cpu_s = statistics.median(ran.seconds for ran in each), statistics.median(ran.cpu_s for ran in each)
        line += f"{f'{figure(seconds)} ({figure(cpu_s)})':>18}"
    print(f"{line}{figure(row.ratio):>8}" + "  MISSED" * (row.kept is False), flush=True)
    return row


def main() -> None:
    """Run the programs whose names begin with the arguments."""
    parser = argparse.ArgumentParser(prog="python -m benches.far.compressed")
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help="; ".join(PROGRAMS))
    parser.add_argument("--share", type=float, action="append", help="the part of its peak that is local")
    parser.add_argument("--megabits", type=int, default=0, help="the speed of a link to the lenders")
    parser.add_argument("--zram", action="store_true", help="also with swap to zram; needs root")
    chosen = parser.parse_args()
    names = [name for name in PROGRAMS if name.startswith(tuple(chosen.programs) or "")]
    compare(names, chosen.share or SHARES, chosen.megabits, with_zram=chosen.zram)


if __name__ == "__main__":
    main()
