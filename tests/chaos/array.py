"""Eight processes on three machines write interleaved columns of one array with two replicas, under random faults.

    python -m tests.chaos.array --seconds 120 --seed 7

Lenders are killed, stopped and drained, and writers are killed. Every acknowledged write must be on both replicas.
"""

import argparse
import itertools
import json
import random
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from harness.machines import Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.conftest import PROGRAMS

WRITERS, BLOCK_ROWS, BLOCKS = 8, 1_000, 1_200
"""37 MiB of int32. Every page has bytes of all writers, and blocks do not end with pages."""
LENDERS = ("a", "b", "c", "d")
FAULTS = ("kill a lender", "drain a lender", "stop a lender")
_PORT = 8080
_REPAIR_S = 120


class ArrayRun:
    """A cluster whose coordinator is on the first machine, with its writers."""

    def __init__(self, hosts: list[Machine], folder: Path, seed: int, stack: ExitStack) -> None:
        self.hosts, self.stack, self.chance = hosts, stack, random.Random(seed)
        self.url = f"http://{hosts[0].address}:{_PORT}"
        self.python = (
            "env",
            f"WEFT_SECRET={secrets.token_hex(32)}",
            f"WEFT_COORDINATOR={self.url}",
            sys.executable,
            "-u",
        )
        self.logs = [folder / f"column-{column}" for column in range(WRITERS)]
        self.counts: Counter[str] = Counter()
        self.start(0, "listening on", "-m", "weft.coordinator", "--host", "0.0.0.0", "--port", str(_PORT))
        self.lenders = {name: self.start_lender(name) for name in LENDERS}
        shape = (BLOCKS * BLOCK_ROWS, WRITERS)
        self.run("-c", f"import weft; weft.connect().array('x', {shape}, 'i4', replicas=2)")
        self.writers = [self.start_writer(column) for column in range(WRITERS)]

    def start(self, host: int, ready: str | None, *arguments: str) -> "subprocess.Popen[str]":
        process = self.stack.enter_context(self.hosts[host % len(self.hosts)].start(*self.python, *arguments))
        self.stack.callback(process.kill)
        assert process.stdout is not None
        assert ready is None or any(ready in line for line in process.stdout), f"{arguments} did not start"
        return process

    def run(self, *arguments: str) -> str:
        return self.hosts[1].run(*self.python, *arguments)

    def start_lender(self, name: str) -> "subprocess.Popen[str]":
        options = ("--name", name, "--lend", "96MiB", "--objects", name)
        return self.start(LENDERS.index(name), "lending", "-m", "weft.agent", *options)

    def start_writer(self, column: int) -> "subprocess.Popen[str]":
        self.logs[column].touch()
        arguments = ("x", str(column), str(BLOCK_ROWS), str(self.logs[column]))
        return self.start(column, None, str(PROGRAMS / "column_writer.py"), *arguments)

    def extents(self) -> list[dict]:
        shown = json.loads(self.run("-m", "weft.cli", "region", "show", "x", "--json"))
        return [extent for band in shown["layout"]["bands"] for extent in band["extents"]]

    def await_replicas(self, without: str | None = None) -> None:
        def is_whole(extent: dict) -> bool:
            nodes = [replica["node_id"] for replica in extent["replicas"]]
            return len(nodes) == 2 and without not in nodes and not extent.get("copies")

        def is_repaired() -> bool:
            self.check_writers()
            return all(map(is_whole, self.extents()))

        wait_until(is_repaired, deadline_s=_REPAIR_S, describe_failure=lambda: str(self.extents()))

    def await_writes(self) -> None:
        """Return when every writer has had another assignment acknowledged."""
        before = [log.stat().st_size for log in self.logs]

        def have_written() -> bool:
            self.check_writers()
            return all(log.stat().st_size > size + 64 for log, size in zip(self.logs, before, strict=True))

        wait_until(have_written, deadline_s=_REPAIR_S)

    def check_writers(self) -> None:
        assert [writer.poll() for writer in self.writers] == [None] * WRITERS, "a writer has failed"

    def kill_writer(self) -> None:
        column = self.chance.randrange(WRITERS)
        self.check_writers()
        self.writers[column].kill()
        self.writers[column].wait()
        self.writers[column] = self.start_writer(column)
        self.counts["kill a writer"] += 1

    def inflict(self, fault: str) -> None:
        name = self.chance.choice(self.chance.choice(self.extents())["replicas"])["node_id"]
        self.await_writes()
        if fault == "drain a lender":
            self.kill_writer()
            self.run("-m", "weft.cli", "node", "drain", name)
        else:
            self.lenders[name].send_signal(signal.SIGKILL if fault == "kill a lender" else signal.SIGSTOP)
            self.kill_writer()
        self.await_replicas(without=name)
        if fault == "drain a lender":
            self.run("-m", "weft.cli", "node", "resume", name)
        elif fault == "kill a lender":
            self.lenders[name] = self.start_lender(name)
        else:
            self.lenders[name].send_signal(signal.SIGCONT)
        self.counts[fault] += 1

    def finish(self) -> None:
        self.await_writes()
        self.await_replicas()
        for writer in self.writers:
            writer.kill()
            writer.wait()
        checked = self.run(str(PROGRAMS / "check_columns.py"), "x", str(BLOCK_ROWS), *map(str, self.logs))
        assert checked == "right\n"
        self.counts["acknowledged writes"] = sum(log.read_text().count("done") for log in self.logs)


def run(folder: Path, seed: int, seconds: float, faults: tuple[str, ...] = FAULTS) -> Counter[str]:
    """Inflict each fault once, and then in turn until the time is over. Returns what happened how often."""
    with machines(folder, "ada", "bob", "cyd") as hosts, ExitStack() as stack:
        cluster, ends_s = ArrayRun(hosts, folder, seed, stack), time.monotonic() + seconds
        for number, fault in enumerate(itertools.cycle(faults)):
            if number >= len(faults) and time.monotonic() > ends_s:
                break
            cluster.inflict(fault)
        cluster.finish()
        return cluster.counts


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory() as temporary:
        print(dict(run(Path(temporary), options.seed, options.seconds)))
