"""The vote of a committee on a receipt: which votes count, and when the vote ends."""

import pytest

from weft.ledger.core.committee_vote import (
    ReceiptConsensus,
    Trigger,
    Vote,
    VoteState,
    add_vote,
    begin_consensus,
    complete,
    expire,
    fail_signing,
)
from weft.model.errors import VoteRefused


def vote(consensus: ReceiptConsensus, *members: int, reason: str = "", now_ms: int = 1) -> ReceiptConsensus:
    for member in members:
        consensus = add_vote(consensus, Vote(member=member, reason=reason), now_ms)
    return consensus


def test_threshold_of_approvals_starts_signing() -> None:
    consensus = vote(begin_consensus(4, 3, 0, 100), 1, 2)
    assert consensus.stage is VoteState.VOTING
    consensus = complete(vote(consensus, 4), 2)
    assert consensus.stage is VoteState.COMPLETED
    assert [move.trigger for move in consensus.moves] == [Trigger.VOTE, Trigger.APPROVED, Trigger.SIGNED]


@pytest.mark.parametrize(("members", "threshold", "rejections"), [(4, 3, 2), (3, 2, 2), (5, 5, 1), (7, 5, 3)])
def test_vote_fails_once_approval_is_impossible(members: int, threshold: int, rejections: int) -> None:
    consensus = vote(begin_consensus(members, threshold, 0, 100), *range(1, rejections), reason="no")
    assert not consensus.is_over
    assert vote(consensus, rejections, reason="no").stage is VoteState.FAILED


def test_vote_at_deadline_times_out() -> None:
    consensus = vote(begin_consensus(4, 3, 0, 100), 1, 2)
    late = vote(consensus, 3, now_ms=100)
    assert late.stage is VoteState.TIMED_OUT
    assert late.approvals == (1, 2)
    assert expire(consensus, 99) == consensus
    assert expire(consensus, 100) == late


@pytest.mark.parametrize(
    ("voted", "member", "check"),
    [((1,), 1, "duplicate"), ((1,), 5, "foreign"), ((1,), 0, "foreign"), ((1, 2, 3), 4, "signing")],
)
def test_invalid_votes_are_refused_with_reason(voted: tuple[int, ...], member: int, check: str) -> None:
    with pytest.raises(VoteRefused) as refused:
        vote(vote(begin_consensus(4, 3, 0, 100), *voted), member)
    assert refused.value.check == check
    assert refused.value.member == member


def test_final_state_does_not_change() -> None:
    failed = fail_signing(begin_consensus(4, 3, 0, 100), 1)
    assert expire(failed, 1_000) == failed
    with pytest.raises(VoteRefused) as refused:
        vote(failed, 1, now_ms=1_000)
    assert refused.value.check == "over"


@pytest.mark.parametrize("threshold", [0, 5])
def test_impossible_threshold_is_refused(threshold: int) -> None:
    with pytest.raises(ValueError, match="threshold"):
        begin_consensus(4, threshold, 0, 100)
