"""Receipts, the committees that sign them, and the messages between coordinators."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.fields import Count, Name, WaitMs
from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.object import REPLICA_COUNT, REPLICA_COUNT_MAX
from weft.model.receipt_file import OptimisticReceipt, SignedReceipt

PeerStateName = Literal["self", "unknown", "connected", "disconnected", "failed"]


class ReceiptBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The workload to place on `rf` nodes. A workload is named by 64 hexadecimal digits, or by any other text."""

    workload: Name
    rf: Annotated[int, Meta(ge=1, le=REPLICA_COUNT_MAX)] = REPLICA_COUNT


class ReceiptRequestedBody(msgspec.Struct, frozen=True, kw_only=True):
    """The workload's nodes, and the number that its receipt will have.

    With `optimistic`, this coordinator alone vouches for the receipt until the committee has signed.
    """

    workload_id: str
    number: int
    nodes: list[str]
    optimistic: OptimisticReceipt


class ReceiptQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long to wait while the receipt is not signed."""

    wait_ms: WaitMs = 0


class ReceiptsQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Return `limit` receipts after a number."""

    after: Count = 0
    limit: Annotated[int, Meta(ge=1, le=1_000)] = 100


class ReceiptLine(msgspec.Struct, frozen=True, kw_only=True):
    """A receipt in a list. `epoch` is null until it is signed."""

    number: int
    workload_id: str
    nodes: list[str]
    at_ms: int
    epoch: int | None


class ReceiptLines(msgspec.Struct, frozen=True, kw_only=True):
    """Part of the receipts, in the order of their numbers, with the last numbers that were requested and signed."""

    requested: int
    signed: int
    receipts: list[ReceiptLine]


class CommitteeMemberInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A member, and whether it responds to this coordinator. `fault` says what it did wrong, if anything."""

    number: int
    public_key: str
    address: str
    state: PeerStateName
    last_seen_ms: int | None
    fault: str | None


class CommitteeKey(msgspec.Struct, frozen=True, kw_only=True):
    """The public key of an epoch. `follows` says whether the epoch before handed over to it.

    If not, an operator replaced a committee that could no longer sign, and earlier keys do not verify its receipts.
    """

    epoch: int
    group_key: str
    follows: bool


class CommitteeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The committee of the current epoch. `group_key` is what third parties verify its receipts with.

    `keys` has those of all epochs, newest first, because a receipt is verified with the key of its own epoch or of an
    earlier one. `trouble` says why the committee does not sign at the moment, and what to do.
    """

    log_id: str
    epoch: int
    threshold: int
    group_key: str
    members: list[CommitteeMemberInfo]
    keys: list[CommitteeKey] = []
    trouble: str | None = None


class CommitteeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Begin a new epoch. With `replace`, the old committee, which can no longer sign, is not asked to hand over."""

    replace: bool = False


class PeerMessage(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An authenticated message between coordinators, in base64. docs/reference/receipts.md describes it."""

    envelope: str


PEER_BODY_BYTES_MAX: Final = 1 << 20
"""A proposal has up to 1024 receipts, each with a few nodes."""
RECEIPTS: Final[tuple[Route, ...]] = (
    Route(
        operation="request_receipt",
        method="POST",
        path="/receipts",
        summary="Place a workload, and have the committee certify the placement. Idempotent.",
        status=202,
        body=ReceiptBody,
        reply=ReceiptRequestedBody,
        errors=(errors.CommitteeNotFound, errors.NoSuitableNode, errors.Busy, *WRITE_ERRORS),
    ),
    Route(
        operation="list_receipts",
        method="GET",
        path="/receipts",
        summary="One page of the receipts, signed or not.",
        query=ReceiptsQuery,
        reply=ReceiptLines,
    ),
    Route(
        operation="show_receipt",
        method="GET",
        path="/receipts/{workload}",
        any_key=True,
        summary="A workload's latest receipt, which verifies offline. With wait_ms, waits while it is not signed.",
        query=ReceiptQuery,
        reply=SignedReceipt,
        errors=(errors.ReceiptNotFound, errors.ReceiptPending),
    ),
    Route(
        operation="show_committee",
        method="GET",
        path="/committee",
        summary="The coordinators that sign receipts together, and their public key.",
        reply=CommitteeInfo,
        errors=(errors.CommitteeNotFound,),
    ),
    Route(
        operation="form_committee",
        method="POST",
        path="/committee",
        summary="Start a new epoch: all configured coordinators generate a new key, and the old committee hands over.",
        body=CommitteeBody,
        reply=CommitteeInfo,
        errors=(errors.CommitteeNotFound, errors.CommitteeFailed, errors.StaleGeneration, *WRITE_ERRORS),
        takes_ms=30_000,
    ),
    Route(
        operation="take_peer_message",
        method="POST",
        path="/peer/message",
        summary="A message from another coordinator of the committee. Messages are authenticated, and need no token.",
        body=PeerMessage,
        reply=PeerMessage,
        errors=(errors.CommitteeNotFound, errors.BadMessage),
        open_to_all=True,
        body_bytes_max=PEER_BODY_BYTES_MAX,
    ),
)
