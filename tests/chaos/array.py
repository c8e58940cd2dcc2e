"""The workload `array`: eight processes on three machines write interleaved columns of one array with two replicas.

Lenders are killed, stopped and drained, and each time a writer is killed too. Every acknowledged write must be on both
replicas. It needs root.
"""

import json
import secrets
import signal
import sys

from harness.network import machines
from harness.processes import Service
from harness.waiting import wait_until
from tests.chaos.workload import Workload
from tests.process.conftest import PROGRAMS

WRITERS, BLOCK_ROWS, BLOCKS = 8, 1_000, 1_200
"""37 MiB of int32. Every page has bytes of all writers, and blocks do not end with pages."""
LENDERS = ("a", "b", "c", "d")
_PORT = 8080
_REPAIR_S = 120


class ArrayWriters(Workload):
    FAULTS = ("kill-lender", "drain-lender", "stop-lender")

    def start(self) -> None:
        self.hosts = self.stack.enter_context(machines(self.folder, "ada", "bob", "cyd"))
        settings = f"WEFT_SECRET={secrets.token_hex(32)}", f"WEFT_COORDINATOR=http://{self.hosts[0].address}:{_PORT}"
        self.python = ("env", *settings, sys.executable, "-u")
        self.records = [self.folder / f"column-{column}" for column in range(WRITERS)]
        self.serve(
            0, "coordinator", "listening on", "-m", "weft.coordinator", "--host", "0.0.0.0", "--port", str(_PORT)
        )
        self.lenders = {name: self.start_lender(name) for name in LENDERS}
        shape = (BLOCKS * BLOCK_ROWS, WRITERS)
        self.run("-c", f"import weft; weft.connect().array('x', {shape}, 'i4', replicas=2)")
        self.writers = [self.start_writer(column) for column in range(WRITERS)]

    def serve(self, host: int, name: str, ready: str, *arguments: str) -> Service:
        service = self.own(self.hosts[host % len(self.hosts)].service(name, *self.python, *arguments, ready=ready))
        service.start()
        return service

    def run(self, *arguments: str) -> str:
        return self.hosts[1].run(*self.python, *arguments)

    def start_lender(self, name: str) -> Service:
        options = ("--name", name, "--lend", "96MiB", "--objects", name)
        return self.serve(LENDERS.index(name), name, f"weft node {name} lending", "-m", "weft.agent", *options)

    def start_writer(self, column: int) -> Service:
        self.records[column].touch()
        arguments = ("x", str(column), str(BLOCK_ROWS), str(self.records[column]))
        return self.serve(column, f"writer{column}", "", str(PROGRAMS / "column_writer.py"), *arguments)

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
        before = [log.stat().st_size for log in self.records]

        def have_written() -> bool:
            self.check_writers()
            return all(log.stat().st_size > size + 64 for log, size in zip(self.records, before, strict=True))

        wait_until(have_written, deadline_s=_REPAIR_S)

    def check_writers(self) -> None:
        for writer in self.writers:
            assert writer.is_alive, f"{writer.name} has failed: {writer.end()[1][-1000:]}"

    def kill_writer(self) -> None:
        self.check_writers()
        (writer := self.rng.choice(self.writers)).kill()
        writer.start()
        self.counts["kill-writer"] += 1

    def is_done(self, elapsed_s: float) -> bool:
        return elapsed_s >= self.sizes.seconds

    def inflict(self, fault: str) -> None:
        name = self.rng.choice(self.rng.choice(self.extents())["replicas"])["node_id"]
        self.await_writes()
        if fault == "drain-lender":
            self.kill_writer()
            self.run("-m", "weft.cli", "node", "drain", name)
        else:
            self.lenders[name].child.send_signal(signal.SIGKILL if fault == "kill-lender" else signal.SIGSTOP)
            self.kill_writer()
        self.await_replicas(without=name)
        if fault == "drain-lender":
            self.run("-m", "weft.cli", "node", "resume", name)
        elif fault == "kill-lender":
            self.lenders[name].start()
        else:
            self.lenders[name].child.send_signal(signal.SIGCONT)

    def check(self) -> None:
        self.await_writes()
        self.await_replicas()
        for writer in self.writers:
            writer.kill()
        checked = self.run(str(PROGRAMS / "check_columns.py"), "x", str(BLOCK_ROWS), *map(str, self.records))
        assert checked == "right\n"
        self.counts["acknowledged writes"] = sum(log.read_text().count("done") for log in self.records)
