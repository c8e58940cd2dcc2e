"""Runs a floor and Weft alternately, and compares them round by round.

The floor is the least program that does the same job on this machine. A shared machine may change its speed by half and
more within a minute, but rarely within one round. So the ratio is the median of the rounds' ratios, not the ratio of
the medians.
"""

import json
import os
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

Sample = dict[str, float]
ROUNDS = int(os.environ.get("WEFT_BENCH_ROUNDS", "5"))
PROGRAM_SECONDS_MAX = 60
OUT = Path(os.environ.get("WEFT_BENCH_OUT", "benches/out"))


@dataclass
class Row:
    """One figure of the floor and of Weft, and the bound that is promised for their ratio."""

    name: str
    unit: str
    bound: str  # "≤ 1.30" for times, "≥ 0.85" for rates, "" where nothing is promised
    floor: list[float] = field(default_factory=list)
    weft: list[float] = field(default_factory=list)

    @property
    def ratio(self) -> float:
        """Weft's figure divided by the floor's."""
        return paired(self.weft, self.floor)

    @property
    def kept(self) -> bool | None:
        """Whether the ratio is within the bound; None without a bound."""
        if not self.bound:
            return None
        sign, limit = self.bound.split()
        return self.ratio <= float(limit) if sign == "≤" else self.ratio >= float(limit)


def paired(these: list[float], those: list[float]) -> float:
    """The median of the rounds' ratios. If one side is a fixed figure, it has no rounds, and its median is used."""
    if len(these) != len(those):
        return statistics.median(these) / statistics.median(those)
    return statistics.median(this / that for this, that in zip(these, those, strict=True))


def in_turn(rows: dict[str, Row], floor: Callable[[], Sample], weft: Callable[[], Sample]) -> list[Row]:
    """Runs the floor and Weft alternately, `ROUNDS` times. Each row gets the samples' values under its key."""
    for _ in range(ROUNDS):
        samples = floor(), weft()
        for key, row in rows.items():
            row.floor.append(samples[0][key])
            row.weft.append(samples[1][key])
    return shown(*rows.values())


def selected(variable: str, known: Collection[str]) -> list[str]:
    """The names that an environment variable lists, or all of them."""
    names = os.environ.get(variable, "").split() or list(known)
    if unknown := [name for name in names if name not in known]:
        raise SystemExit(f"{variable} has the unknown name {unknown[0]}; choose from {', '.join(known)}")
    return names


def floor_program(name: str, *arguments: object) -> Sample:
    """Runs a floor and returns what it measured."""
    return measured([floor_path(name), *map(str, arguments)])


def floor_path(name: str) -> str:
    return str(Path(os.environ.get("WEFT_FLOORS", ".build/floor")) / name)


def weft_program(module: str, *arguments: object) -> Sample:
    """Runs one of Weft's measuring programs in a separate process, like a floor."""
    return measured([sys.executable, "-m", f"benches.{module}", *map(str, arguments)])


class ProgramKilled(SystemExit):
    """A measuring program was killed, for example by the kernel when memory ran out."""


def measured(command: list[str], environment: dict[str, str] | None = None) -> Sample:
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=PROGRAM_SECONDS_MAX,
        check=False,
        env=os.environ | (environment or {}),
    )
    if done.returncode == -signal.SIGKILL:
        raise ProgramKilled(f"{' '.join(command)} was killed")
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(command)} failed: {done.stderr.strip()}")
    return {key: float(value) for key, value in json.loads(done.stdout.splitlines()[-1]).items()}


@contextmanager
def beside(command: list[str], environment: dict[str, str] | None = None) -> Iterator[str]:
    """Runs a program that ends with its standard input. Yields its first line, which it prints when it is ready."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=os.environ | (environment or {})) as process:
        assert process.stdout is not None
        yield process.stdout.readline().strip()


@contextmanager
def busy_process() -> Iterator[None]:
    """Another process of this machine that always wants a CPU."""
    process = subprocess.Popen([sys.executable, "-c", "while True: pass"])
    try:
        yield
    finally:
        process.kill()
        process.wait()


def loopback_bytes() -> int:
    """The bytes that the loopback interface has carried, for all processes and with all headers."""
    return int(Path("/proc/net/dev").read_text().partition("lo:")[2].split()[0])


def heading(text: str) -> None:
    print(f"\n{text}\n{'':34}{'floor':>12}{'weft':>12}{'ratio':>8}  promised", flush=True)


def shown(*rows: Row) -> list[Row]:
    """Prints rows, and returns them."""
    for row in rows:
        show(row)
    return list(rows)


def show(row: Row) -> None:
    mark = {True: "kept", False: "MISSED", None: ""}[row.kept]
    floor, weft = statistics.median(row.floor), statistics.median(row.weft)
    print(
        f"{row.name:<26}{row.unit:>8}{figure(floor):>12}{figure(weft):>12}{row.ratio:>8.2f}  {row.bound:<7}{mark}",
        flush=True,
    )


def end_run(file: str, samples: dict[str, object], missed: list[str]) -> NoReturn:
    """Stores the samples of a run, and ends with status 1 if a promise was missed."""
    OUT.mkdir(parents=True, exist_ok=True)
    (OUT / file).write_text(json.dumps(samples, indent=1, ensure_ascii=False))
    verdict = f"Missed: {'; '.join(missed)}." if missed else "Every promise was kept."
    print(f"{OUT / file} has every sample. {verdict}")
    raise SystemExit(1 if missed else 0)


def figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:.2f}"
