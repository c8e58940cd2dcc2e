"""Receipts and the committees that sign them.

A receipt says: workload w was placed on these nodes, as number s of this log, and the committee of epoch e agreed. A
committee signs many receipts at once: the `Statement` covers a run of numbers by the root of a Merkle tree. The byte
layouts here are what is signed, so they never change; docs/reference/receipts.md has them for other programs.
"""

import hashlib
import struct
from collections.abc import Iterable
from typing import Final

import msgspec

from weft.model.ids import ClusterId

COMMITTEE_MEMBERS_MAX: Final = 64
"""Members of a committee. Making its key takes time that grows with the square of the members."""

THRESHOLD_MIN: Final = 2
"""With a threshold of one, a single coordinator could sign alone."""
_STATEMENT: Final = b"weft receipts/1\0"
_HANDOVER: Final = b"weft handover/1\0"
_COMMITTEE: Final = b"weft committee/1\0"
_SESSION: Final = b"DSDN_SIGNING_SESSION_V1"


class Member(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A coordinator in a committee: the public key that it signs its messages with, and its URL."""

    public_key: bytes
    address: str


class Committee(msgspec.Struct, frozen=True, kw_only=True):
    """The coordinators that sign the receipts of one log during one epoch. Members are numbered from 1, in this order.

    With `public_shares`, any coordinator can combine the members' signature shares, so one that has just joined the
    cluster can have this committee sign too. `predecessor_signature` is the signature of the epoch before over this
    committee, by `predecessor_signers`. It is empty for the first epoch, and after an operator has replaced a committee
    that could no longer sign.
    """

    log_id: ClusterId
    epoch: int
    threshold: int
    group_key: bytes
    members: tuple[Member, ...]
    public_shares: bytes = b""
    predecessor_signers: tuple[int, ...] = ()
    predecessor_signature: bytes = b""

    @property
    def digest(self) -> bytes:
        """The digest that third parties compute, and that the predecessor's signature covers."""
        parts = [_COMMITTEE, self.log_id, struct.pack("<QQ", self.epoch, self.threshold), self.group_key]
        parts += [struct.pack("<Q", len(self.members))]
        for member in self.members:
            parts += [member.public_key, _text(member.address)]
        return hashlib.sha3_256(b"".join(parts)).digest()


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """What one receipt certifies. `workload_id` and `blob_hash` have 32 bytes; `number` counts the log's receipts."""

    number: int
    workload_id: bytes
    blob_hash: bytes
    nodes: tuple[str, ...]
    at_ms: int

    def encode(self, epoch: int) -> bytes:
        """The bytes that are a leaf of the tree: integers are little-endian, and texts have their length first."""
        nodes = b"".join(_text(node) for node in self.nodes)
        return b"".join(
            (
                self.workload_id,
                self.blob_hash,
                struct.pack("<Q", len(self.nodes)),
                nodes,
                struct.pack("<QQQ", self.at_ms, self.number, epoch),
            )
        )


class Statement(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What a committee votes on and signs: the root over the claims `first` to `first + count - 1`.

    A statement with a `count` of zero hands over to the next committee, and its root is that committee's digest.
    """

    log_id: ClusterId
    committee_digest: bytes
    epoch: int
    first: int
    count: int
    root: bytes
    at_ms: int

    @property
    def is_handover(self) -> bool:
        """Whether this hands over to the next committee."""
        return self.count == 0

    @property
    def session_id(self) -> bytes:
        """The id of the signing session, which every member derives in the same way."""
        return session_id(self.root)

    def message(self, signers: Iterable[int]) -> bytes:
        """The signed bytes. They name the signers, so that a receipt cannot claim others."""
        numbers = bytes(signers)
        if self.is_handover:
            return b"".join((_HANDOVER, self.log_id, self.committee_digest, self.root, bytes((len(numbers),)), numbers))
        return b"".join(
            (
                _STATEMENT,
                self.log_id,
                self.committee_digest,
                struct.pack("<QQQ", self.epoch, self.first, self.count),
                self.root,
                struct.pack("<Q", self.at_ms),
                bytes((len(numbers),)),
                numbers,
            )
        )


class SignedRun(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A signed run of receipts: `count` numbers from `first` on.

    The log had these receipts' requests at `log_position`, where its digest was `log_digest`. Runs of earlier versions
    lack both.
    """

    epoch: int
    first: int
    count: int
    root: bytes
    at_ms: int
    signers: tuple[int, ...]
    signature: bytes
    log_position: int | msgspec.UnsetType = msgspec.UNSET
    log_digest: bytes | msgspec.UnsetType = msgspec.UNSET


def session_id(workload_id: bytes) -> bytes:
    """The signing session's id, as the storage API derives it."""
    return hashlib.sha3_256(_SESSION + workload_id).digest()


def workload_id(text: str) -> bytes:
    """The id of a workload that is named by text: 64 hexadecimal digits as they are, anything else by its SHA-256."""
    try:
        given = bytes.fromhex(text)
    except ValueError:
        given = b""
    if len(given) == 32 and len(text) == 64:
        return given
    return hashlib.sha256(text.encode()).digest()


def _text(text: str) -> bytes:
    encoded = text.encode()
    return struct.pack("<Q", len(encoded)) + encoded
