"""The suite `hosts`: the throughput per host when all hosts run the same pattern at once, compared with plain TCP."""

from collections.abc import Callable, Iterator
from functools import partial

from benches.hosts.cluster import COUNTS, MEGABITS, MIB, cluster, read_everywhere, together
from benches.rounds import Row, Sample, heading, in_turn, selected
from harness.unavailable import if_available
from weft.cli.demo.crew import Child


class Patterns:
    """Each method runs a pattern once, checks the bytes, and returns its seconds."""

    def __init__(self, workers: list[Child]) -> None:
        self.workers = workers
        self.parts_version = self.value_version = 0
        together(workers[:1], "fill_model")
        for command in ("connect", "prepare_part 0", "write"):
            together(workers, command)

    def floor(self, mib: int) -> float:
        return together(self.workers, f"fetch {mib}")["seconds"]

    def write(self) -> float:
        self.parts_version += 1
        together(self.workers, f"prepare_part {self.parts_version}")
        seconds = together(self.workers, "write")["seconds"]
        self.read("read")
        return seconds

    def read(self, command: str) -> float:
        seconds = together(self.workers, command)["seconds"]
        together(self.workers, f"check {self.parts_version}")
        return seconds

    def broadcast(self) -> float:
        return read_everywhere(self.workers, "broadcast", 0, len(self.workers) - 1)

    def shared(self, *, copy: bool) -> float:
        """Each round publishes a new value, so that no host has its pages yet."""
        self.value_version += 1
        for command in (f"prepare_value {self.value_version}", "share"):
            together(self.workers[:1], command)
        return read_everywhere(self.workers, f"shared {copy:d}", self.value_version, len(self.workers) - 1)


_PATTERNS: dict[str, tuple[str, int, Callable[[Patterns], float]]] = {
    "write": ("write own", MIB, Patterns.write),
    "read": ("read neighbour's", MIB, partial(Patterns.read, command="read")),
    "rows": ("256 random rows", MIB, partial(Patterns.read, command="rows")),
    "broadcast": ("read same array", 2 * MIB, Patterns.broadcast),
    "shared": ("shared, paged", 2 * MIB, partial(Patterns.shared, copy=False)),
    "copied": ("shared, copied", 2 * MIB, partial(Patterns.shared, copy=True)),
}


def run() -> list[Row]:
    """Prints and returns the measured rows; none where this machine allows no namespaces."""
    wanted = selected("WEFT_BENCH_PATTERNS", _PATTERNS)
    heading(f"many hosts ({MEGABITS} Mbit/s each, encrypted; {MIB} MiB each, or the same {2 * MIB}; floor: plain TCP)")
    with if_available("all of it"):
        return [row for count in COUNTS for row in _rows(count, wanted)]
    return []


def _rows(count: int, wanted: list[str]) -> Iterator[Row]:
    with cluster(count) as (_, workers):
        patterns = Patterns(workers)
        patterns.floor(MIB)  # Weft's connections have left slow start too.
        for name, mib, pattern in (_PATTERNS[key] for key in wanted):
            yield from in_turn(
                {"rate": Row(f"{count} hosts, {name}", "MB/s", "≥ 0.80")},
                partial(_rate, mib, partial(patterns.floor, mib)),
                partial(_rate, mib, partial(pattern, patterns)),
            )


def _rate(mib: int, seconds: Callable[[], float]) -> Sample:
    return {"rate": (mib << 20) / seconds() / 1e6}
