"""What the driver needs of a workload: a cluster with programs, the faults that it supports, and a checker."""

import random
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from harness.clusters import Cluster
from harness.processes import Service


@dataclass(frozen=True)
class Sizes:
    """How long a run is. The defaults are those of `make chaos`."""

    seconds: float = 120
    evictions: int = 1_000_000
    region_mib: int = 64
    outage_s: int = 120
    rotations: int = 4
    pause_s: float = 2
    """Between two faults of `region`, `run` and `cache`."""


class Workload(ABC):
    """A failed check raises AssertionError. Whatever is on `stack` is stopped at the end."""

    FAULTS: ClassVar[tuple[str, ...]]
    """A fault that is listed twice happens twice as often."""
    is_optional: ClassVar[bool] = False
    """Whether `make chaos` passes on a machine that cannot run it."""

    def __init__(self, seed: int, sizes: Sizes, folder: Path, stack: ExitStack) -> None:
        self.seed, self.sizes, self.folder, self.stack = seed, sizes, folder, stack
        self.rng, self.counts, self.began_s = random.Random(seed), Counter[str](), time.monotonic()
        self.services: list[Service] = []
        self.cluster: Cluster | None = None

    @abstractmethod
    def start(self) -> None:
        """Start the cluster and its programs."""

    @abstractmethod
    def inflict(self, fault: str) -> None: ...

    @abstractmethod
    def check(self) -> None:
        """Stop the programs, and check their data."""

    def is_done(self, elapsed_s: float) -> bool:
        """Whether the run is long enough, this many seconds after its first fault."""
        return True

    def plan(self, faults: Sequence[str]) -> Iterator[str]:
        """Each fault once, in random order, and then random ones until the run is long enough."""
        began_s = time.monotonic()
        yield from self.rng.sample(faults, len(faults))
        while not self.is_done(time.monotonic() - began_s):
            yield self.rng.choice(faults)

    def own(self, service: Service) -> Service:
        """Kill this service at the end, and keep its output if the run fails."""
        self.services.append(self.stack.enter_context(service))
        return service

    def logs(self) -> Iterator[tuple[str, str]]:
        """The name and the last output of each process."""
        yield from ((service.name, service.log) for service in self.services)
        for child in self.cluster.children if self.cluster else ():
            yield child.name, "".join(f"{line}\n" for line in child.lines)

    def say(self, line: str) -> None:
        print(f"seed {self.seed}, {time.monotonic() - self.began_s:3.0f} s: {line}", flush=True)
