"""The vote of a committee on one statement, as a table of states. The clock is an argument, and nothing here waits.

    proposed ──vote──► voting ──enough approvals──► signing ──signed──► completed
        │                │                             │
        └────────────────┴── deadline ──► timed out ◄──┤
                         └── too many rejections, or signing failed ──► failed

`add_vote` checks in this order: the deadline, a final state, a state that takes no votes, a foreign voter, a second
vote. Only then does the vote count. What if approval can no longer be reached? The vote fails at once, and does not
wait for its deadline.

Each move is recorded with its trigger and its time, so that an operator can see why a receipt was not signed.
"""

from enum import StrEnum
from typing import Final

import msgspec

from weft.model.errors import VoteRefused


class VoteState(StrEnum):
    """A state of the vote. The last three are final."""

    PROPOSED = "proposed"
    VOTING = "voting"
    SIGNING = "signing"
    COMPLETED = "completed"
    FAILED = "failed"
    TIMED_OUT = "timed_out"


class Trigger(StrEnum):
    """What moves a vote to its next state."""

    VOTE = "vote"
    APPROVED = "approved"
    REJECTED = "rejected"
    SIGNED = "signed"
    SIGNING_FAILED = "signing_failed"
    DEADLINE = "deadline"


FINAL: Final = frozenset({VoteState.COMPLETED, VoteState.FAILED, VoteState.TIMED_OUT})
MOVES: Final[dict[tuple[VoteState, Trigger], VoteState]] = {
    (VoteState.PROPOSED, Trigger.VOTE): VoteState.VOTING,
    (VoteState.PROPOSED, Trigger.APPROVED): VoteState.SIGNING,
    (VoteState.PROPOSED, Trigger.REJECTED): VoteState.FAILED,
    (VoteState.PROPOSED, Trigger.SIGNING_FAILED): VoteState.FAILED,
    (VoteState.PROPOSED, Trigger.DEADLINE): VoteState.TIMED_OUT,
    (VoteState.VOTING, Trigger.APPROVED): VoteState.SIGNING,
    (VoteState.VOTING, Trigger.REJECTED): VoteState.FAILED,
    (VoteState.VOTING, Trigger.SIGNING_FAILED): VoteState.FAILED,
    (VoteState.VOTING, Trigger.DEADLINE): VoteState.TIMED_OUT,
    (VoteState.SIGNING, Trigger.SIGNED): VoteState.COMPLETED,
    (VoteState.SIGNING, Trigger.SIGNING_FAILED): VoteState.FAILED,
    (VoteState.SIGNING, Trigger.DEADLINE): VoteState.TIMED_OUT,
}
"""Every move there is."""


class Vote(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A member's vote. `reason` says why it rejects, and is empty if it approves."""

    member: int
    reason: str = ""

    @property
    def approves(self) -> bool:
        """Whether the member agrees."""
        return not self.reason


class Transition(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The audit record of one move."""

    source: VoteState
    target: VoteState
    trigger: Trigger
    at_ms: int


class ReceiptConsensus(msgspec.Struct, frozen=True, kw_only=True):
    """A vote among members 1 to `members`, which needs `threshold` approvals before `ends_at_ms`."""

    members: int
    threshold: int
    ends_at_ms: int
    stage: VoteState = VoteState.PROPOSED
    votes: tuple[Vote, ...] = ()
    moves: tuple[Transition, ...] = ()

    @property
    def approvals(self) -> tuple[int, ...]:
        """The members that approved, in the order of their votes."""
        return tuple(vote.member for vote in self.votes if vote.approves)

    @property
    def rejections(self) -> tuple[Vote, ...]:
        """The votes against."""
        return tuple(vote for vote in self.votes if not vote.approves)

    @property
    def is_over(self) -> bool:
        """Whether the state is final."""
        return self.stage in FINAL


def begin_consensus(members: int, threshold: int, now_ms: int, lasts_ms: int) -> ReceiptConsensus:
    """A new vote. Raises ValueError for a threshold that is zero or cannot be reached."""
    if not 0 < threshold <= members:
        raise ValueError(f"a threshold of {threshold} is not in 1 to {members}")
    return ReceiptConsensus(members=members, threshold=threshold, ends_at_ms=now_ms + lasts_ms)


def add_vote(consensus: ReceiptConsensus, vote: Vote, now_ms: int) -> ReceiptConsensus:
    """Count a vote. After the deadline, the vote only times out. Raises `VoteRefused`."""
    if not consensus.is_over and now_ms >= consensus.ends_at_ms:
        return _move(consensus, Trigger.DEADLINE, now_ms)
    if consensus.is_over:
        raise _refused(vote, "over", f"the vote is over: {consensus.stage}")
    if consensus.stage is VoteState.SIGNING:
        raise _refused(vote, "signing", "enough members have approved, and are signing")
    if not 1 <= vote.member <= consensus.members:
        raise _refused(vote, "foreign", f"the committee has members 1 to {consensus.members}")
    if any(vote.member == earlier.member for earlier in consensus.votes):
        raise _refused(vote, "duplicate", "it has already voted")
    consensus = msgspec.structs.replace(consensus, votes=(*consensus.votes, vote))
    if len(consensus.rejections) > consensus.members - consensus.threshold:
        return _move(consensus, Trigger.REJECTED, now_ms)
    if len(consensus.approvals) >= consensus.threshold:
        return _move(consensus, Trigger.APPROVED, now_ms)
    return _move(consensus, Trigger.VOTE, now_ms) if consensus.stage is VoteState.PROPOSED else consensus


def complete(consensus: ReceiptConsensus, now_ms: int) -> ReceiptConsensus:
    """The members have signed. A signature that comes after the deadline is still valid."""
    return _move(consensus, Trigger.SIGNED, now_ms)


def fail_signing(consensus: ReceiptConsensus, now_ms: int) -> ReceiptConsensus:
    """Too few honest members are left to sign. That may be known before they vote."""
    return _move(consensus, Trigger.SIGNING_FAILED, now_ms)


def expire(consensus: ReceiptConsensus, now_ms: int) -> ReceiptConsensus:
    """End the vote if its deadline has passed. A final state stays as it is."""
    if consensus.is_over or now_ms < consensus.ends_at_ms:
        return consensus
    return _move(consensus, Trigger.DEADLINE, now_ms)


def _move(consensus: ReceiptConsensus, trigger: Trigger, now_ms: int) -> ReceiptConsensus:
    target = MOVES[consensus.stage, trigger]
    move = Transition(source=consensus.stage, target=target, trigger=trigger, at_ms=now_ms)
    return msgspec.structs.replace(consensus, stage=target, moves=(*consensus.moves, move))


def _refused(vote: Vote, check: str, why: str) -> VoteRefused:
    return VoteRefused(f"the vote of member {vote.member} does not count: {why}", check=check, member=vote.member)
