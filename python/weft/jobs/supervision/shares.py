"""The formula that divides a cgroup's memory among its jobs. No I/O."""

from collections.abc import Sequence
from typing import Final

from weft.jobs.claim_board import Claim
from weft.jobs.sizes import LOCAL_BYTES_MIN
from weft.model.constants import MIB

_SLACK_BYTES: Final = 64 * MIB
_FLOOR_PART: Final = 4
"""A job gets this part of an equal share whatever the others claim, if the cgroup has that much free."""


def plan_want(local_bytes: int, whole_bytes: int) -> int:
    """What a job with so much local and evicted memory asks for. It can double before it has to ask again."""
    return min(local_bytes, 2 * whole_bytes + _SLACK_BYTES)


def plan_shares(pool_bytes: int, claims: Sequence[Claim]) -> list[int]:
    """The share of each job. Those with a `--local` keep their claims, and the others get max-min fair shares."""
    shares = [0 if claim.is_flexible else claim.claimed_bytes for claim in claims]
    left_bytes = max(0, pool_bytes - sum(shares))
    flexible = sorted((claim.wanted_bytes, index) for index, claim in enumerate(claims) if claim.is_flexible)
    for served, (wanted_bytes, index) in enumerate(flexible):
        shares[index] = min(wanted_bytes, left_bytes // (len(flexible) - served))
        left_bytes -= shares[index]
    for _, index in flexible:
        shares[index] += left_bytes // len(flexible)
    return shares


def plan_limit(pool_bytes: int, own: Claim, others: Sequence[Claim]) -> int:
    """A job's share, as far as the others have released it."""
    unclaimed_bytes = pool_bytes - sum(claim.claimed_bytes for claim in others)
    floor_bytes = max(LOCAL_BYTES_MIN, pool_bytes // (1 + len(others)) // _FLOOR_PART)
    return max(floor_bytes, min(plan_shares(pool_bytes, [own, *others])[0], unclaimed_bytes))


def is_release_due(pool_bytes: int, own: Claim, others: Sequence[Claim]) -> bool:
    """Whether another job claims clearly more than its share, and is going to release that."""
    shares = plan_shares(pool_bytes, [own, *others])[1:]
    return any(
        claim.claimed_bytes > share * 11 // 10 + LOCAL_BYTES_MIN for claim, share in zip(others, shares, strict=True)
    )
