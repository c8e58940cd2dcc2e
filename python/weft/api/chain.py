"""The routes of a chain's members. Without a chain they answer 404."""

from typing import Final, Literal

import msgspec

from weft.api.fields import Count
from weft.api.route import Route
from weft.model import errors
from weft.model.access import Hex
from weft.model.digest_encoding import canonical_bytes

MemberRole = Literal["writer", "follower", "catching up", "disconnected", "offline"]


class MemberInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A member, with the fingerprint of its key, and whether it has logged a complaint of the writer.

    One is `disconnected` while its CometBFT reaches no other.
    """

    address: str
    key: str
    role: MemberRole
    height: int | None
    complains: bool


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
    """What a member says of itself. `peer_count` are the connections of its CometBFT."""

    chain_id: str
    member: int
    height: int
    peer_count: int
    is_writing: bool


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
