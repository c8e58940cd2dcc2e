"""A receipt as JSON: everything that is needed to verify it offline. Bytes are hexadecimal digits."""

from typing import Final, Literal

import msgspec

FORMAT: Final = "weft receipt/1"


class MemberRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A member of a committee."""

    public_key: str
    address: str


class CommitteeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A committee, and the signature by which the committee of the epoch before handed over to it."""

    log_id: str
    epoch: int
    threshold: int
    group_key: str
    members: list[MemberRecord]
    predecessor_signers: list[int] = []
    predecessor_signature: str = ""


class SignedReceipt(msgspec.Struct, frozen=True, kw_only=True):
    """A receipt. `first`, `count` and `path` say where it is among those that were signed together.

    `committees` begins with the committee that signed. Those of earlier epochs follow, so that a reader who only has an
    older key can verify the receipt too.

    `log_position` and `log_digest` name the log that the receipt comes from: a log with this digest at this position
    has the receipt's request at or before it. The signature does not cover them, so compare them with the log itself.
    """

    format: Literal["weft receipt/1"] = FORMAT
    workload_id: str
    blob_hash: str
    nodes: list[str]
    at_ms: int
    number: int
    epoch: int
    first: int
    count: int
    path: list[str]
    signed_at_ms: int
    signers: list[int]
    signature: str
    committees: list[CommitteeRecord]
    log_position: int | None = None
    log_digest: str | None = None


class OptimisticReceipt(msgspec.Struct, frozen=True, kw_only=True):
    """One coordinator's promise of a receipt. It can be challenged until `ends_at_ms`."""

    format: Literal["weft optimistic receipt/1"] = "weft optimistic receipt/1"
    log_id: str
    workload_id: str
    blob_hash: str
    nodes: list[str]
    at_ms: int
    number: int
    issuer: str
    issued_at_ms: int
    ends_at_ms: int
    signature: str
