"""The routes of a chain's members. Without a chain they answer 404."""

from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from weft.api.fields import Count
from weft.api.route import Route
from weft.model import errors
from weft.model.access import Hex
from weft.model.digest_encoding import canonical_bytes

CLOCK_OFF_MS_MAX: Final = 30_000
"""Members whose clocks are this close to the median accept each other's blocks."""

MemberRole = Literal["writer", "follower", "catching up", "disconnected", "offline"]
MemberTrouble = Literal["failing engine", "wrong clock", "rejects valid blocks", "false blocks"]


class MemberInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A member, with the fingerprint of its key, and whether it has logged a complaint of the writer.

    One is `disconnected` while its CometBFT reaches no other. One with a `trouble` counts as faulty, whatever its role.
    `clock_ahead_ms` is relative to the median of the members' clocks.
    """

    address: str
    key: str
    role: MemberRole
    height: int | None
    complains: bool
    trouble: MemberTrouble | None
    clock_ahead_ms: int | None

    @property
    def votes(self) -> bool:
        """Whether it takes part in the next block."""
        return self.role in ("writer", "follower")

    @property
    def works(self) -> bool:
        """Whether the others can rely on it."""
        return self.votes and self.trouble is None

    def describe_trouble(self) -> str | None:
        """Why this member responds but does not work, in a phrase."""
        match self.trouble:
            case "failing engine":
                return f"the CometBFT of member {self.address} fails"
            case "wrong clock" if abs(ahead_ms := self.clock_ahead_ms or 0) > CLOCK_OFF_MS_MAX:
                direction = "ahead" if ahead_ms > 0 else "behind"
                return f"the clock of member {self.address} is {abs(ahead_ms) / 1_000:,.0f} s {direction}"
            case "wrong clock":
                return f"the clock of member {self.address} was wrong"
            case "rejects valid blocks":
                return f"member {self.address} rejects valid blocks"
            case "false blocks":
                return f"member {self.address} proposes false blocks"
        return None if self.votes or self.role == "offline" else f"member {self.address} is {self.role}"


def describe_troubles(members: Iterable[MemberInfo]) -> list[str]:
    """The members that respond but do not work. Those that are offline are reported like any coordinator."""
    return [phrase for member in members if (phrase := member.describe_trouble())]


class ChainStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The members as one of them sees them. Writes fail while `failures_left` is negative."""

    chain_id: str
    term: int
    members: list[MemberInfo]
    failures_left: int


class ChainPoll(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A member waits for another to reach `height`. It `supports` the writer that was elected for this term."""

    member: Count
    height: Count
    supports: Count | None = None


class MemberState(msgspec.Struct, frozen=True, kw_only=True):
    """What a member says of itself. `peer_count` are the connections of its CometBFT.

    It has lately rejected the time of blocks from the members in `mistimed`, and the content of those in `lying`.
    """

    chain_id: str
    member: int
    height: int
    peer_count: int
    is_writing: bool
    is_syncing: bool
    has_failed_engine: bool
    now_ms: Count
    mistimed: frozenset[Count]
    lying: frozenset[Count]


class ComplaintBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The term whose writer is to be replaced. A complaint of an earlier writer changes nothing.

    `signature` is by the key of the member that gets it. With the token alone, one member could order all complaints.
    """

    term: Count
    signature: Hex


def complaint_message(chain_id: str, term: int) -> bytes:
    """What is signed for a `ComplaintBody`."""
    return canonical_bytes(("Complaint", chain_id, term))


CHAIN: Final[tuple[Route, ...]] = (
    Route(
        operation="show_chain",
        method="GET",
        path="/chain",
        summary="The members of the chain with their heights, and how many more may fail.",
        reply=ChainStatus,
        errors=(errors.ChainNotFound,),
    ),
    Route(
        operation="poll_member",
        method="POST",
        path="/chain/polls",
        summary="A member checks that another one responds and has its blocks.",
        body=ChainPoll,
        reply=MemberState,
        errors=(errors.ChainNotFound,),
        always_has_space=True,
    ),
    Route(
        operation="complain_of_writer",
        method="POST",
        path="/chain/complaints",
        summary="Have this member vote to replace the writer, as `weft chain replace-writer` does.",
        body=ComplaintBody,
        reply=MemberState,
        errors=(errors.ChainNotFound, errors.BadSignature),
    ),
)
