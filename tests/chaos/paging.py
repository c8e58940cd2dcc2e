"""The workloads `region` and `run`: paged memory is compared with a copy in ordinary memory.

`programs/shadow.py` works on a region at an eighth of its size while lenders are killed, restarted and drained. Every
word must be right, whatever else the program does with the memory. `programs/churn.c` does the like under `weft run`,
where lenders hold compressed pages and forked children read them.
"""

import itertools
import re
import subprocess
import time
from abc import abstractmethod
from collections.abc import Iterator, Sequence
from typing import Final

import weft
from harness.clusters import Cluster
from harness.waiting import wait_until
from tests.chaos.workload import Workload
from tests.process.conftest import MIB, PROGRAMS
from weft.cli.demo.crew import Child

REGION: Final = "shadow"
DRAIN_MS: Final = 20_000
_EVICTIONS_PER_STEP: Final = 250
"""Pages that leave for each step of `churn.c`, roughly."""
_RUN_S_MAX: Final = 3600


class _Paging(Workload):
    FAULTS = ("kill-lender", "drain-lender")

    @abstractmethod
    def start_program(self, mib: int) -> Child: ...

    def start(self) -> None:
        mib = self.sizes.region_mib
        self.cluster = self.stack.enter_context(Cluster({"WEFT_TRANSPORT": "tcp"}, 3, 2 * mib, drain_ms=DRAIN_MS))
        self.stack.callback(self.kill_lenders)
        self.client = self.stack.enter_context(weft.connect(self.cluster.url, secret=self.cluster.secret))
        self.program = self.start_program(mib)

    def kill_lenders(self) -> None:
        """At the end, no lender needs to move its memory."""
        for lender in self.cluster.nodes.values():
            lender.child.kill()

    def has_exited(self) -> bool:
        return self.program.process.poll() is not None

    def is_whole(self) -> bool:
        """Whether every extent is on two lenders."""
        bands = [band for region in self.client.regions() for band in region.layout.bands]
        return all(len(extent.replicas) == 2 for band in bands for extent in band.extents)

    def is_done(self, elapsed_s: float) -> bool:
        assert elapsed_s < _RUN_S_MAX, "the program is not done in time"
        return self.has_exited()

    def plan(self, faults: Sequence[str]) -> Iterator[str]:
        return itertools.takewhile(lambda _: not self.has_exited(), super().plan(faults))

    def inflict(self, fault: str) -> None:
        wait_until(lambda: self.has_exited() or self.is_whole(), deadline_s=120.0)
        lender = self.rng.choice(list(self.cluster.nodes.values()))
        if fault == "kill-lender":
            lender.child.kill()
        else:  # It moves its memory first, while the program writes to it.
            lender.child.process.terminate()
            lender.child.wait(2 * DRAIN_MS / 1000)
        self.cluster.lend(lender.name)
        time.sleep(self.sizes.pause_s)

    def check(self) -> None:
        status, said = self.program.wait(60.0), "; ".join(self.program.lines)
        assert status == 0, f"the program exited with {status}: {said}"
        assert re.search(r"\b0 wrong words", said), said
        self.say(said)


class MappedRegion(_Paging):
    def start_program(self, mib: int) -> Child:
        self.client.region(REGION, size=mib * MIB, replicas=2).wait_ready()
        arguments = (REGION, str(self.seed), str(self.sizes.evictions), f"{max(8, mib // 8)}MiB", str(self.folder))
        program = self.cluster.start("shadow", str(PROGRAMS / "shadow.py"), *arguments)
        program.line_with("working", 60.0)
        return program


class PagedJob(_Paging):
    def start_program(self, mib: int) -> Child:
        churn = self.folder / "churn"
        subprocess.run(["cc", "-O2", "-pthread", PROGRAMS / "churn.c", "-o", churn], check=True, timeout=60)
        run = f"run -v --library --local 16MiB --remote {mib * 3 // 2}MiB --replicas 2 --disk off --".split()
        arguments = (churn, mib, self.sizes.evictions // _EVICTIONS_PER_STEP, self.seed, "random")
        program = self.cluster.start("churn", "-m", "weft.cli", *run, *map(str, arguments))
        wait_until(self.client.regions, deadline_s=60.0)
        return program
