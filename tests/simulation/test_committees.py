"""No two receipts have one number, and each signer has recorded its vote. `make sim` runs 200 seeds."""

from collections.abc import Sequence

import msgspec
import pytest

from tests.simulation.committees import CommitteeRun
from weft.coordinator.committee import ballots
from weft.coordinator.committee.ballots import Ballot
from weft.model.receipt import Claim, Statement

SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 201))]


@pytest.mark.parametrize("seed", SEEDS)
def test_committee_signs_one_receipt_per_number(seed: int) -> None:
    committees = CommitteeRun(seed)
    committees.run()
    assert committees.signatures > 0


def test_members_that_forget_votes_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = ballots._with_claims

    def with_forgotten_votes(old: Ballot, statement: Statement, claims: Sequence[Claim]) -> Ballot:
        return original(msgspec.structs.replace(old, digests=()), statement, claims)

    monkeypatch.setattr(ballots, "_with_claims", with_forgotten_votes)
    with pytest.raises(AssertionError, match="two receipts with number"):
        CommitteeRun(19).run()
