"""Judges which members of a chain work, from what each says. No single member's word is enough."""

import statistics
from collections.abc import Sequence
from typing import Final

from weft.api.chain import CLOCK_OFF_MS_MAX, ChainStatus, MemberInfo, MemberRole, MemberState, MemberTrouble
from weft.coordinator.chain.blocks import ChainMarks
from weft.model.access import fingerprint
from weft.model.chain import Chain

_BEHIND_MAX: Final = 2
"""Blocks that a healthy member may lack while it is asked."""


def judge_members(
    chain: Chain, marks: ChainMarks, states: Sequence[MemberState | None], own: MemberState, term: int
) -> ChainStatus:
    """`states` has each member's answer, with its clock as of one moment. `own` is among them."""
    heard = [state for state in states if state is not None]
    heights = sorted((state.height for state in heard), reverse=True)
    reached = max(own.height, heights[min(chain.faults_max, len(heights) - 1)])
    now_ms = _median_time(heard, own)
    members = [
        MemberInfo(
            address=member.address,
            key=fingerprint(member.key),
            role=_role(state, reached),
            height=None if state is None else state.height,
            complains=bool(marked.complainant),
            trouble=_trouble(number, state, heard, now_ms, chain.faults_max),
            clock_ahead_ms=None if state is None else state.now_ms - now_ms,
        )
        for number, (member, state, marked) in enumerate(zip(chain.members, states, marks.members, strict=True))
    ]
    voting, working = sum(member.votes for member in members), sum(member.works for member in members)
    # A member with a trouble leaves no margin, but writes may still commit with its vote.
    left = max(working - chain.quorum, min(0, voting - chain.quorum))
    return ChainStatus(chain_id=chain.chain_id, term=term, members=members, failures_left=left)


def _median_time(heard: Sequence[MemberState], own: MemberState) -> int:
    """Of two times in the middle, the one that is nearer to this member's."""
    times = [state.now_ms for state in heard]
    return min(statistics.median_low(times), statistics.median_high(times), key=lambda one: abs(one - own.now_ms))


def _role(state: MemberState | None, height: int) -> MemberRole:
    if state is None:
        return "offline"
    if state.peer_count == 0:
        return "disconnected"
    if state.is_syncing or state.height < height - _BEHIND_MAX:
        return "catching up"
    return "writer" if state.is_writing else "follower"


def _trouble(
    number: int, state: MemberState | None, heard: Sequence[MemberState], now_ms: int, faults_max: int
) -> MemberTrouble | None:
    """More than `faults_max` members include an honest one, as accusers and as the accused."""
    if state is not None and state.has_failed_engine:
        return "failing engine"
    if state is not None and len(state.lying) > faults_max:
        return "rejects valid blocks"
    if sum(number in other.lying for other in heard) > faults_max:
        return "false blocks"
    if state is not None and (abs(state.now_ms - now_ms) > CLOCK_OFF_MS_MAX or len(state.mistimed) > faults_max):
        return "wrong clock"
    if sum(number in other.mistimed for other in heard) > faults_max:
        return "wrong clock"
    return None
