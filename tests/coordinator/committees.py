"""Coordinators that sign receipts together, in virtual time. Each runs the real code, with a log of its own or a shared
one.
"""

import random
from collections.abc import Callable, Coroutine
from typing import Any

from weft.coordinator.committee.receipt_signing import Receipts
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.core.receipt import claims_between, signed_claim
from weft.ledger.receipts.verification import make_receipt, tree_of
from weft.model.commands import RequestReceipt
from weft.model.receipt import Claim, Committee, Statement, workload_id
from weft.model.receipt_file import SignedReceipt
from weft.testing.coordinator_machine import Host
from weft.testing.journal_server import JournalServer
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network


class Committees:
    """`count` coordinators, c1 to cN. Tests read the log of the first one that is a writer."""

    def __init__(self, count: int = 4, *, seed: int = 1, shared: bool = False) -> None:
        self.loop = SimulatedLoop(seed)
        self.notes: list[str] = []
        self.network = Network(self.loop, random.Random(f"network {seed}"), self.notes.append)
        names = [f"c{number}" for number in range(1, count + 1)]
        self.server = JournalServer(self.loop, self.network, self.notes.append, seed=str(seed)) if shared else None
        if self.server is not None:
            self.server.start()
        self.hosts = {
            name: Host(
                self.loop,
                self.network,
                self.notes.append,
                seed=str(seed),
                hostname=name,
                server=self.server,
                peers=[other for other in names if other != name],
            )
            for name in names
        }

    def close(self) -> None:
        """End all processes."""
        for host in self.hosts.values():
            host.kill()
        if self.server is not None:
            self.server.kill()
        self.loop.run_for(0.0)
        self.loop.close()

    def start(self) -> Committee:
        """Start all coordinators, and wait until they have formed a committee."""
        for host in self.hosts.values():
            host.start()
        self.until(lambda: all(self.epoch_of(name) for name in self.hosts))
        return self.committee()

    def until(self, holds: Callable[[], bool], limit_s: float = 60.0) -> None:
        assert self.loop.run_until(holds, limit_s), self.notes[-20:]

    def run(self, work: Coroutine[Any, Any, Any], hostname: str | None = None) -> Any:
        """Run a coroutine in a coordinator's process, the writer's by default."""
        process = self.hosts[hostname or self.writer()].process
        assert process is not None
        task = process.spawn(work)
        self.until(task.done)
        return task.result()

    def writer(self) -> str:
        """Return the first coordinator that writes a log."""
        return next(name for name, host in self.hosts.items() if host.coordinator and host.coordinator.writer.is_leader)

    def is_writer(self, name: str) -> bool:
        host = self.hosts[name]
        return host.is_serving and host.coordinator is not None and host.coordinator.writer.is_leader

    def epoch_of(self, name: str) -> int:
        state = self.hosts[name].state
        return 0 if state is None else state.receipt_marks.epoch

    def committee(self) -> Committee:
        state = self.hosts[self.writer()].state
        assert state is not None
        committee = state.committees.get(state.receipt_marks.epoch)
        assert committee is not None
        return committee

    def receipts_of(self, name: str) -> Receipts:
        coordinator = self.hosts[name].coordinator
        assert coordinator is not None
        assert coordinator._receipts is not None
        return coordinator._receipts

    def request(self, workload: str, nodes: tuple[str, ...] = ("n1", "n2")) -> int:
        """Request a receipt from the writer, and return its number."""
        coordinator = self.hosts[self.writer()].coordinator
        assert coordinator is not None
        key = workload_id(workload)
        command = RequestReceipt(workload_id=key, blob_hash=key, nodes=nodes)
        self.run(coordinator.writer.submit(command, internal_cause("test")))
        return coordinator.writer.state.claim_numbers.get(key) or 0

    def statement(self, workload: str) -> tuple[Statement, tuple[Claim, ...]]:
        """What the writer proposes for this receipt, and its claim."""
        state, committee = self.hosts[self.writer()].state, self.committee()
        assert state is not None
        claims = claims_between(state, state.claim_numbers.get(workload_id(workload)) or 0, 1)
        statement = Statement(
            log_id=committee.log_id,
            committee_digest=committee.digest,
            epoch=committee.epoch,
            first=claims[0].number,
            count=1,
            root=tree_of(claims, committee.epoch).root,
            at_ms=self.hosts[self.writer()].clock.now_ms(),
        )
        return statement, claims

    def receipt(self, workload: str, limit_s: float = 60.0) -> SignedReceipt:
        """Wait until the receipt is signed, and return it."""
        state, key = self.hosts[self.writer()].state, workload_id(workload)
        assert state is not None
        self.until(lambda: (state.claim_numbers.get(key) or 0) <= state.receipt_marks.signed, limit_s)
        claim, run = signed_claim(state, key)
        tree = tree_of(claims_between(state, run.first, run.count), run.epoch)
        committees = [state.committees.get(epoch) for epoch in range(run.epoch, 0, -1)]
        return make_receipt(claim, run, tree, [each for each in committees if each is not None])
