"""Optimistic receipts: one coordinator vouches for a receipt at once, before its committee has signed it.

The committee's receipt replaces it, usually within milliseconds. If that one says something else, the two together
prove that the issuer lied, and any holder can challenge it until the window ends. After that, only the committee's
receipt counts.
"""

from enum import StrEnum
from typing import Final

import msgspec

from weft.ledger.receipts.verification import verify_receipt
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import BadReceipt, BadSignature
from weft.model.receipt import Claim, Committee
from weft.model.receipt_file import OptimisticReceipt, SignedReceipt
from weft.model.signing_keys import Domain, PublicKey, SigningKey, verify

WINDOW_MS: Final = 3_600_000
"""An hour, in which a client will notice that a receipt does not match."""
_COMPARED: Final = ("number", "workload_id", "blob_hash", "nodes", "at_ms")


class Verdict(StrEnum):
    """The result of comparing an optimistic receipt with the committee's."""

    CONFIRMED = "confirmed"
    CONTRADICTED = "contradicted"
    TOO_LATE = "too late"


def issue_optimistic(
    claim: Claim, committee: Committee, key: SigningKey, now_ms: int, window_ms: int = WINDOW_MS
) -> OptimisticReceipt:
    """Vouch for a claim alone. `key` is of the optimistic domain."""
    receipt = OptimisticReceipt(
        log_id=committee.log_id.hex(),
        workload_id=claim.workload_id.hex(),
        blob_hash=claim.blob_hash.hex(),
        nodes=list(claim.nodes),
        at_ms=claim.at_ms,
        number=claim.number,
        issuer=key.public.hex(),
        issued_at_ms=now_ms,
        ends_at_ms=now_ms + window_ms,
        signature="",
    )
    return _with_signature(receipt, key.sign(_message(receipt)).hex())


def verify_optimistic(receipt: OptimisticReceipt) -> None:
    """Raise `BadReceipt` unless the issuer signed this."""
    try:
        verify(
            PublicKey(bytes.fromhex(receipt.issuer)),
            Domain.OPTIMISTIC,
            _message(receipt),
            bytes.fromhex(receipt.signature),
        )
    except (BadSignature, ValueError) as error:
        raise BadReceipt(f"{receipt.issuer} did not sign this optimistic receipt", check="signature") from error


def challenge(optimistic: OptimisticReceipt, receipt: SignedReceipt, now_ms: int) -> Verdict:
    """Compare an optimistic receipt with the committee's. Raises `BadReceipt` if one of them is invalid.

    Also if they are of different logs or workloads, or if the issuer is no member: then they say nothing about each
    other.
    """
    verify_optimistic(optimistic)
    verify_receipt(receipt)
    committee = receipt.committees[0]
    if (committee.log_id, receipt.workload_id) != (optimistic.log_id, optimistic.workload_id):
        raise BadReceipt("the two receipts are for different workloads", check="workload")
    if all(member.public_key != optimistic.issuer for member in committee.members):
        raise BadReceipt(f"{optimistic.issuer} is not in the committee that signed", check="issuer")
    if all(getattr(optimistic, name) == getattr(receipt, name) for name in _COMPARED):
        return Verdict.CONFIRMED
    if receipt.number != optimistic.number:
        # The workload was placed again since, and has several receipts.
        raise BadReceipt(f"these are receipts {optimistic.number} and {receipt.number}", check="number")
    return Verdict.CONTRADICTED if now_ms <= optimistic.ends_at_ms else Verdict.TOO_LATE


def _message(receipt: OptimisticReceipt) -> bytes:
    return canonical_bytes(_with_signature(receipt, ""))


def _with_signature(receipt: OptimisticReceipt, signature: str) -> OptimisticReceipt:
    return msgspec.structs.replace(receipt, signature=signature)
