"""Committees of three to seven coordinators in virtual time.

Faults are lost and delayed messages, partitions, crashes, and coordinators that propose two receipts with one number.
Each seed is one run. Half of them share a log; in the others each coordinator has its own, and the others sign for it.
Every signature of a committee is recorded, even if its proposer crashes before it logs it.
"""

import contextlib
import random
from collections.abc import Coroutine, Sequence
from typing import Any

import msgspec

from tests.coordinator.committees import Committees
from weft.coordinator.app import Coordinator
from weft.coordinator.committee.ballots import Ballot
from weft.coordinator.committee.proposer import Outcome
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.receipts.verification import check_signature, check_signers, tree_of
from weft.model.commands import RequestReceipt
from weft.model.errors import WeftError
from weft.model.ids import ClusterId
from weft.model.receipt import Claim, Committee, Statement, workload_id
from weft.testing.network import CALM, Weather

STEPS = 60
_REST_S_MAX = 120.0


class CommitteeRun:
    """One run of a committee."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(f"committees {seed}")
        self.cluster = Committees(self.rng.randint(3, 7), seed=seed, shared=seed % 2 == 0)
        self.has_double_proposer = seed % 6 == 1
        """Whether a coordinator proposes two receipts with one number. It can block only its own log with that."""
        self.signed: dict[tuple[ClusterId, int], Claim] = {}
        self.signatures = 0
        self.requested = 0
        self.refused = 0
        for host in self.cluster.hosts.values():
            host.attend = self._record

    def run(self) -> None:
        """Run all steps, then wait until all receipts are signed. Raises AssertionError."""
        try:
            self._run_steps()
        finally:
            self.cluster.close()

    def _run_steps(self) -> None:
        self.cluster.start()
        network = self.cluster.network
        for _ in range(STEPS):
            network.weather = Weather(
                loss=self.rng.choice([0.0, 0.05, 0.2]),
                slow=self.rng.choice([0.0, 0.2]),
                slow_s_max=2.0,
                repeat=0.05,
            )
            self._act()
            self.cluster.loop.run_for(self.rng.expovariate(1.0))
        network.weather = CALM
        network.heal_all()
        for host in self.cluster.hosts.values():
            if host.process is None:
                host.start()
        if not self.has_double_proposer:
            self.cluster.until(self._is_at_rest, _REST_S_MAX)
            for name in self._writers():
                self._request(name)
            self.cluster.loop.run_for(1.0)
            self.cluster.until(self._is_at_rest, _REST_S_MAX)
        errors = [
            error for host in self.cluster.hosts.values() for error in host.errors if "bad signature" not in error
        ]
        assert not errors, errors
        assert not self.cluster.loop.mishaps, self.cluster.loop.mishaps

    def _act(self) -> None:
        names = list(self.cluster.hosts)
        one, other = self.rng.sample(names, 2)
        host = self.cluster.hosts[one]
        draw = self.rng.random()
        if draw < 0.55:
            self._request(self.rng.choice(self._writers() or [one]))
        elif draw < 0.7:
            self.cluster.network.cut(one, other, both=self.rng.random() < 0.5)
        elif draw < 0.8:
            self.cluster.network.heal_all()
        elif draw < 0.88 and host.process is not None:
            host.kill(silently=self.rng.random() < 0.5)
        elif draw < 0.96:
            if host.process is None:
                host.start()
        elif self.has_double_proposer:
            self._propose_twice(one)
        else:
            self._rotate(one)

    def _writers(self) -> list[str]:
        return [
            name
            for name, host in self.cluster.hosts.items()
            if host.is_serving and host.coordinator and host.coordinator.writer.is_leader
        ]

    def _request(self, name: str) -> None:
        host = self.cluster.hosts[name]
        if host.coordinator is None or host.process is None or not host.is_serving:
            return
        writer = host.coordinator.writer
        for _ in range(self.rng.randint(1, 5)):
            self.requested += 1
            key = workload_id(f"w{self.rng.randint(0, 50)}")
            nodes = (f"n{self.rng.randint(0, 5)}",)
            command = RequestReceipt(workload_id=key, blob_hash=key, nodes=nodes)
            host.process.spawn(_ignoring_refusals(writer.submit(command, internal_cause("sim"))))

    def _rotate(self, name: str) -> None:
        host = self.cluster.hosts[name]
        if host.process is not None and host.is_serving and host.coordinator and host.coordinator.writer.is_leader:
            host.process.spawn(_ignoring_refusals(self.cluster.receipts_of(name).form_committee()))

    def _propose_twice(self, name: str) -> None:
        """Ask for signatures of two claims with one number."""
        host = self.cluster.hosts[name]
        if host.state is None or host.process is None or not host.state.receipt_marks.epoch:
            return
        committee = host.state.committees.get(host.state.receipt_marks.epoch)
        assert committee is not None
        number = host.state.receipt_marks.signed + 1
        for node in ("x", "y"):
            claim = Claim(number=number, workload_id=bytes(32), blob_hash=bytes(32), nodes=(node,), at_ms=1)
            statement = Statement(
                log_id=committee.log_id,
                committee_digest=committee.digest,
                epoch=committee.epoch,
                first=number,
                count=1,
                root=tree_of([claim], committee.epoch).root,
                at_ms=host.clock.now_ms(),
            )
            proposer = self.cluster.receipts_of(name).proposer
            host.process.spawn(_ignoring_refusals(proposer.sign(committee, statement, [claim])))

    def _record(self, coordinator: Coordinator) -> None:
        """Check every signature that this coordinator gets, at the moment it is made."""
        assert coordinator._receipts is not None
        proposer = coordinator._receipts.proposer
        sign = proposer.sign

        async def recorded(committee: Committee, statement: Statement, claims: Sequence[Claim]) -> Outcome:
            outcome = await sign(committee, statement, claims)
            self._check(committee, statement, claims, outcome)
            return outcome

        proposer.sign = recorded  # type: ignore[method-assign]

    def _check(self, committee: Committee, statement: Statement, claims: Sequence[Claim], outcome: Outcome) -> None:
        check_signers(committee, outcome.signers)
        check_signature(committee, statement, outcome.signers, outcome.signature)
        self.signatures += 1
        for claim in claims:
            known = self.signed.setdefault((statement.log_id, claim.number), claim)
            assert known == claim, f"two receipts with number {claim.number}: {known} and {claim}"
        for signer in outcome.signers:
            ballot = self._ballot_of(committee.members[signer - 1].public_key, statement.log_id)
            voted = ballot.successor == statement.root or ballot.first + len(ballot.digests) > statement.first
            assert voted, f"member {signer} signed and has no record of its vote"

    def _ballot_of(self, public_key: bytes, log_id: ClusterId) -> Ballot:
        for host in self.cluster.hosts.values():
            if host.coordinator and host.coordinator._receipts and host.coordinator._receipts.public_key == public_key:
                stored = host.vault.read(f"votes-{log_id.hex()}")
                assert stored is not None, "a vote must be stored before it is sent"
                return msgspec.msgpack.decode(stored, type=Ballot)
        # This signer was killed since; its vote counts.
        return Ballot(first=2**62)

    def _is_at_rest(self) -> bool:
        states = [host.state for host in self.cluster.hosts.values()]
        marks = [state.receipt_marks for state in states if state is not None]
        return len(marks) == len(states) and all(each.epoch and each.requested == each.signed for each in marks)


async def _ignoring_refusals(work: Coroutine[Any, Any, object]) -> None:
    with contextlib.suppress(WeftError):
        await work
