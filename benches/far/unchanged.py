"""The suite `programs`: programs that nobody changed, with 75, 50 and 25 % of their peak on this machine.

The rest is on two lenders (`weft run`, in both of its ways), or in swap on this machine's disk. Each run's output must
be that of the ordinary run. Times are those of the program alone, without what `weft run` needs to begin.

    python -m benches.far.unchanged [--way file|swap|library]... [PROGRAM]...
"""

import argparse
import hashlib
import os
import secrets
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from benches.far.suite import PEAK_MIB, TRIES_MAX, Environment
from benches.jobs.page_times import show_page_times
from benches.rounds import OUT, Row, figure
from benches.rounds import ROUNDS as ROUNDS_OF_ALL
from harness.clusters import lenders
from harness.interrupts import ended_by_signals
from harness.meanwhile import meanwhile
from harness.swap import file_area, swapped_to
from weft.cli.run.control_group import ControlGroup, new_group
from weft.cli.run.swap import find_swap_obstacle

ROUNDS = min(ROUNDS_OF_ALL, 3)
SHARES = (0.75, 0.5, 0.25)
PROMISED = "≤ 1.50"
"""`weft run` beside swap to a file, in each of its two ways."""
FILE = "swap to a file"
FAR = ("--swap", "--library")
"""The two ways of `weft run`."""
WAYS = {"file": FILE, "swap": "--swap", "library": "--library"}
RUN_S_MAX = 120
PAGES_BYTES = 64 << 20
LOCAL_BYTES_MIN = 16 << 20
"""The least that `weft run` accepts."""
SMALLER = int(os.environ.get("WEFT_BENCH_SMALLER", "1"))
"""Divides the data of the programs, for a slow machine. Scripts read the variable themselves."""
LINES = 2_000_000 // SMALLER

SOURCES = Path(__file__).parents[1] / "jobs/programs"
PROGRAMS = {
    "sort": "LC_ALL=C sort --buffer-size=200M lines",
    "sqlite in memory": f"{sys.executable} {SOURCES}/tables.py",
    "python objects": f"{sys.executable} {SOURCES}/objects.py",
    "redis, random reads": f"sh {SOURCES}/server.sh",
    "pandas merge, group-by": f"{sys.executable} {SOURCES}/frames.py",
    "c, 2 threads": "./hashes",
    "go, static": "./walk",
}
STATIC = {"go, static"}
"""No library can be loaded into these."""
COMPILED = {
    "hashes": ["cc", "-O2", "-pthread", f"-DSMALLER={SMALLER}", str(SOURCES / "hashes.c"), "-o", "hashes"],
    "noise": ["cc", "-O2", f"-DSMALLER={SMALLER}", str(SOURCES / "noise.c"), "-o", "noise"],
    "walk": ["go", "build", "-o", "walk", str(SOURCES / "walk.go")],
}


class Ran(NamedTuple):
    """One run of a program."""

    seconds: float
    digest: str
    cpu_s: float


class TooSlow(Exception):  # noqa: N818
    """A program did not end within `RUN_S_MAX`."""


class ProgramFailed(SystemExit):
    """A program ended with an error, or was killed."""


def run(names: Collection[str] = PROGRAMS, chosen: Collection[str] = (FILE, *FAR)) -> list[Row]:
    """Run these programs in these ways, round after round."""
    if (obstacle := find_swap_obstacle()) is not None:
        print(f"\nunchanged programs are left out: {obstacle}")
        return []
    print("\nunchanged programs")
    rows: list[Row] = []
    with workplace() as folder, lenders(PEAK_MIB) as environment:
        if "--swap" in chosen:
            show_page_times(folder, PAGES_BYTES, environment)
        print(f"{'':<28}{'ordinary':>10}{FILE:>16}" + "".join(f"{way:>12}{'ratio':>7}" for way in FAR))
        with file_area(folder / "swap", 1 << 30) as area:
            for program in installed(folder, {name: PROGRAMS[name] for name in names}):
                rows += _compare(program, folder, area, environment, chosen)
    return rows


@contextmanager
def workplace() -> Iterator[Path]:
    """A folder on a disk with what the programs need. Signals end the block in order."""
    OUT.mkdir(parents=True, exist_ok=True)
    with ended_by_signals(), tempfile.TemporaryDirectory(dir=OUT) as name:
        prepare(Path(name))
        yield Path(name).absolute()


def installed(folder: Path, commands: dict[str, str]) -> Iterator[str]:
    """The names of the programs that can run here. Says why the others cannot."""
    for program, command in commands.items():
        if (needed := _missing(folder, command)) is None:
            yield program
        else:
            print(f"{program} is left out: {needed} is not installed")


def _missing(folder: Path, command: str) -> str | None:
    """What a program needs and this machine lacks."""
    if command.endswith("server.sh"):
        return None if shutil.which("redis-benchmark") else "redis-server"
    if command.endswith("frames.py"):
        return None if find_spec("pandas") else "pandas"
    return None if not command.startswith("./") or (folder / command).exists() else "its compiler"


def prepare(folder: Path) -> None:
    """Make the input of `sort`, and compile the other programs."""
    with (folder / "lines").open("w") as file:
        file.writelines(f"{number * 2_654_435_761 % 2**32:08x} {number}\n" for number in range(LINES))
    for command in COMPILED.values():
        if shutil.which(command[0]):
            subprocess.run(command, cwd=folder, check=True)


def peak_bytes_of(folder: Path, command: str) -> int:
    """The most memory that one process of a command has.

    Its parent is small, because a child's peak begins with that of its parent.
    """
    measure = (
        "import resource, subprocess, sys; subprocess.run(['bash', '-c', sys.argv[1]], stdout=subprocess.DEVNULL); "
        "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)"
    )
    measured = subprocess.run(
        [sys.executable, "-S", "-c", measure, command], cwd=folder, check=True, capture_output=True, text=True
    )
    return int(measured.stdout) << 10


def _compare(program: str, folder: Path, area: Path, environment: Environment, chosen: Collection[str]) -> list[Row]:
    command = PROGRAMS[program]
    run_it = partial(run_timed, folder, command)
    peak_bytes = peak_bytes_of(folder, command)
    remote_bytes = max(LOCAL_BYTES_MIN, 2 * peak_bytes)

    def swapped(local_bytes: int) -> Ran:
        for _ in range(TRIES_MAX):
            with suppress(ProgramFailed), swapped_to(area):
                return run_limited(local_bytes, run_it)
        # The kernel kills programs whose pages leave too slowly for the limit.
        raise TooSlow

    def far(way: str, local_bytes: int) -> Ran:
        sizes = ("--local", str(local_bytes), "--remote", str(remote_bytes))
        return run_it([sys.executable, "-m", "weft.cli", "run", way, *sizes, "--"], environment)

    ways: dict[str, Callable[[int], Ran]] = {FILE: swapped} | {way: partial(far, way) for way in FAR}
    ways = {way: ways[way] for way in chosen if way != "--library" or program not in STATIC}
    # What was too slow would take even longer with less memory.
    rows, given_up = [], dict[str, Ran]()
    for share in SHARES:
        name, local_bytes = f"{program}, {share:.0%}", local_bytes_of(peak_bytes, share)
        runs = run_in_turn(name, run_it, {way: partial(run_so, local_bytes) for way, run_so in ways.items()}, given_up)
        rows += _show(name, {way: [ran.seconds for ran in each] for way, each in runs.items()})
    return rows


def local_bytes_of(peak_bytes: int, share: float) -> int:
    return max(LOCAL_BYTES_MIN, int(peak_bytes * share) & -4096)


def run_in_turn(
    name: str, ordinary: Callable[[], Ran], ways: dict[str, Callable[[], Ran]], given_up: dict[str, Ran]
) -> dict[str, list[Ran]]:
    """The ordinary runs, and those of each way. What was too slow or did not fit joins `given_up`, and is not tried
    again."""
    runs: dict[str, list[Ran]] = {way: [] for way in ("ordinary", *ways)}
    for _ in range(ROUNDS):
        runs["ordinary"].append(plain := ordinary())
        for way, run_so in ways.items():
            try:
                ran = given_up.get(way) or run_so()
            except TooSlow:
                ran = Ran(RUN_S_MAX, "", 0.0)
            if ran.seconds >= RUN_S_MAX:
                given_up[way] = ran
            elif ran.digest != plain.digest:
                raise SystemExit(f"{name}, {way}: the output is not that of the ordinary run; please report it")
            runs[way].append(ran)
    return runs


def _show(name: str, seconds: dict[str, list[float]]) -> list[Row]:
    """Print a line, and return a row for each way of `weft run` that can be compared with swap to a file."""
    swapped = seconds.get(FILE, [])
    has_floor = bool(swapped) and max(swapped) < RUN_S_MAX
    line = f"{name:<28}{_median(seconds['ordinary']):>10}{_median(swapped):>16}"
    rows = []
    for way in FAR:
        row = Row(f"{name}, {way}", "s", PROMISED, swapped, seconds[way]) if has_floor and way in seconds else None
        line += f"{_median(seconds.get(way, [])):>12}{figure(row.ratio) if row else '':>7}"
        rows += [row] if row else []
    print(line + "  MISSED" * any(row.kept is False for row in rows), flush=True)
    return rows


def _median(seconds: list[float]) -> str:
    if not seconds:
        return ""
    median = statistics.median(seconds)
    return figure(median) if median < RUN_S_MAX else f"> {RUN_S_MAX}"


def run_limited(local_bytes: int, run_it: Callable[..., Ran]) -> Ran:
    """Run in a control group like that of `weft run`."""
    group = new_group(f"weft-bench-{secrets.token_hex(4)}")
    group.make(local_bytes)
    shortage = group.watch()

    def ease(ended: threading.Event) -> None:
        """What `weft run` does for a program that waits at its limit."""
        while shortage is not None and not ended.is_set():
            if select.select([shortage], [], [], 0.1)[0]:
                group.ease(shortage, local_bytes)

    try:
        with meanwhile(ease):
            return run_it(enter=group)
    finally:
        group.end()


def run_timed(
    folder: Path,
    command: str,
    before: list[str] | None = None,
    environment: Environment | None = None,
    enter: ControlGroup | None = None,
) -> Ran:
    """Run a command, after the words `before`, or in another group."""
    timed = f"TIMEFORMAT='%R %U %S'; time {command} > output"
    began = time.monotonic()
    with (folder / "errors").open("w+") as errors:
        process = subprocess.Popen(
            ["timeout", "--signal=KILL", str(RUN_S_MAX), *(before or []), "bash", "-c", timed],
            cwd=folder,
            env=os.environ | (environment or {}),
            stderr=errors,
            preexec_fn=enter.add_this_process if enter else None,
        )
        try:
            status = process.wait()
        except BaseException:
            process.terminate()
            raise
        errors.seek(0)
        lines = errors.read().splitlines()
    if status != 0 and time.monotonic() - began >= RUN_S_MAX:
        raise TooSlow
    if status != 0:
        raise ProgramFailed(f"{command} ended with {status}: {' '.join(lines)}")
    digest = hashlib.sha256((folder / "output").read_bytes()).hexdigest()
    # `weft run` may say something after the times.
    seconds, user_s, system_s = map(float, [line for line in lines if not line.startswith("weft: ")][-1].split())
    return Ran(seconds, digest, user_s + system_s)


def main() -> None:
    """Run the programs whose names begin with the arguments."""
    parser = argparse.ArgumentParser(prog="python -m benches.far.unchanged")
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help="; ".join(PROGRAMS))
    parser.add_argument("--way", choices=WAYS, action="append", help="swap to a file, or a way of `weft run`")
    given = parser.parse_args()
    names = [name for name in PROGRAMS if name.startswith(tuple(given.programs) or "")]
    run(names, [WAYS[way] for way in given.way or WAYS])


if __name__ == "__main__":
    main()
