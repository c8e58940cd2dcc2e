"""Makes receipts from what a committee signed, and verifies them. Verifying needs no cluster and no secret.

What does a valid receipt prove? That at least `threshold` coordinators of the named committee agreed to it. It proves
nothing about who they are: for that, compare the group's key with the one that the cluster's operator published.
"""

import struct
from collections.abc import Sequence
from itertools import pairwise

from msgspec import UNSET
from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from weft.model.errors import BadReceipt
from weft.model.ids import ClusterId
from weft.model.merkle import MerkleTree, root_of_path
from weft.model.receipt import Claim, Committee, Member, SignedRun, Statement
from weft.model.receipt_file import CommitteeRecord, MemberRecord, SignedReceipt
from weft.model.signing_keys import SIGNATURE_BYTES


def tree_of(claims: Sequence[Claim], epoch: int) -> MerkleTree:
    """The tree of claims that are signed together."""
    return MerkleTree([claim.encode(epoch) for claim in claims])


def make_receipt(claim: Claim, run: SignedRun, tree: MerkleTree, committees: Sequence[Committee]) -> SignedReceipt:
    """The receipt of one claim of a signed run. `committees` are the latest first."""
    return SignedReceipt(
        workload_id=claim.workload_id.hex(),
        blob_hash=claim.blob_hash.hex(),
        nodes=list(claim.nodes),
        at_ms=claim.at_ms,
        number=claim.number,
        epoch=run.epoch,
        first=run.first,
        count=run.count,
        path=[digest.hex() for digest in tree.path(claim.number - run.first)],
        signed_at_ms=run.at_ms,
        signers=list(run.signers),
        signature=run.signature.hex(),
        committees=[describe_committee(committee) for committee in committees],
        log_position=None if run.log_position is UNSET else run.log_position,
        log_digest=None if run.log_digest is UNSET else run.log_digest.hex(),
    )


def verify_receipt(receipt: SignedReceipt, group_key: str | None = None) -> None:
    """Check that a committee signed the receipt. This needs no cluster and no secret.

    Args:
        receipt: The result of `Client.show_receipt`.
        group_key: The trusted public key, in hexadecimal. The signers must be the committee with this key, or one that
            followed it through key rotations. Without it, any committee is accepted.

    Raises:
        BadReceipt: The receipt is invalid. The error names the failed check.

    >>> requested = client.request_receipt(workload="some work", rf=1)
    >>> receipt = client.show_receipt("some work", wait_ms=30_000)
    >>> weft.verify_receipt(receipt, client.show_committee().group_key)
    """
    try:
        _verify(receipt, group_key)
    except (ValueError, struct.error) as error:
        # Digits that are no bytes, and numbers that do not fit into 64 bits.
        raise BadReceipt(f"a field of the receipt is malformed: {error}", check="fields") from error


def _verify(receipt: SignedReceipt, group_key: str | None) -> None:
    committees = [_parse_committee(record) for record in receipt.committees]
    claim = Claim(
        number=receipt.number,
        workload_id=_digest(receipt.workload_id),
        blob_hash=_digest(receipt.blob_hash),
        nodes=tuple(receipt.nodes),
        at_ms=receipt.at_ms,
    )
    path = [_digest(each) for each in receipt.path]
    if not committees or committees[0].epoch != receipt.epoch:
        raise BadReceipt(f"the receipt does not contain the committee of epoch {receipt.epoch}", check="epoch")
    root = root_of_path(claim.encode(receipt.epoch), receipt.number - receipt.first, receipt.count, path)
    if root is None:
        raise BadReceipt("the Merkle path does not lead from this receipt's number to the signed root", check="path")
    committee = committees[0]
    check_signers(committee, receipt.signers)
    statement = Statement(
        log_id=committee.log_id,
        committee_digest=committee.digest,
        epoch=receipt.epoch,
        first=receipt.first,
        count=receipt.count,
        root=root,
        at_ms=receipt.signed_at_ms,
    )
    check_signature(committee, statement, receipt.signers, bytes.fromhex(receipt.signature))
    if group_key is not None:
        _check_succession(committees, group_key.lower())


def check_signers(committee: Committee, signers: Sequence[int]) -> None:
    """Raise `BadReceipt` unless these are enough different members of the committee."""
    if len(set(signers)) != len(signers) or not all(1 <= signer <= len(committee.members) for signer in signers):
        raise BadReceipt(f"the signers {list(signers)} are not members of the committee", check="signers")
    if len(signers) < committee.threshold or committee.threshold <= len(committee.members) // 2:
        raise BadReceipt(
            f"{len(signers)} members signed, and the committee needs {committee.threshold} of "
            f"{len(committee.members)}, which must be more than half",
            check="threshold",
        )


def check_signature(committee: Committee, statement: Statement, signers: Sequence[int], signature: bytes) -> None:
    """Raise `BadReceipt` unless the committee signed this. It is a plain Ed25519 signature."""
    message = statement.message(signers)
    if len(signature) == SIGNATURE_BYTES:
        try:
            crypto_sign_open(signature + message, committee.group_key)
        except BadSignatureError, ValueError:
            pass
        else:
            return
    raise BadReceipt("the committee's signature of this receipt is invalid", check="signature")


def handover_statement(old: Committee, new: Committee) -> Statement:
    """What the old committee signs to name the new one."""
    return Statement(
        log_id=old.log_id, committee_digest=old.digest, epoch=old.epoch, first=0, count=0, root=new.digest, at_ms=0
    )


def check_handover(old: Committee, new: Committee) -> None:
    """Raise `BadReceipt` unless the old committee handed over to the new one."""
    if (new.log_id, new.epoch) != (old.log_id, old.epoch + 1):
        raise BadReceipt(f"epoch {new.epoch} does not follow epoch {old.epoch} of the same log", check="handover")
    check_signers(old, new.predecessor_signers)
    check_signature(old, handover_statement(old, new), new.predecessor_signers, new.predecessor_signature)


def describe_committee(committee: Committee) -> CommitteeRecord:
    """A committee as JSON."""
    return CommitteeRecord(
        log_id=committee.log_id.hex(),
        epoch=committee.epoch,
        threshold=committee.threshold,
        group_key=committee.group_key.hex(),
        members=[MemberRecord(public_key=each.public_key.hex(), address=each.address) for each in committee.members],
        predecessor_signers=list(committee.predecessor_signers),
        predecessor_signature=committee.predecessor_signature.hex(),
    )


def _check_succession(committees: Sequence[Committee], group_key: str) -> None:
    """Follow the hand-overs back until a committee has the trusted key."""
    for new, old in pairwise(committees):
        if new.group_key.hex() == group_key:
            return
        check_handover(old, new)
    if committees[-1].group_key.hex() != group_key:
        raise BadReceipt(
            f"the receipt is signed with {committees[0].group_key.hex()}, and no chain of handovers leads to that key "
            f"from {group_key}",
            check="group_key",
        )


def _parse_committee(record: CommitteeRecord) -> Committee:
    return Committee(
        log_id=ClusterId(bytes.fromhex(record.log_id)),
        epoch=record.epoch,
        threshold=record.threshold,
        group_key=_digest(record.group_key),
        members=tuple(Member(public_key=_digest(each.public_key), address=each.address) for each in record.members),
        predecessor_signers=tuple(record.predecessor_signers),
        predecessor_signature=bytes.fromhex(record.predecessor_signature),
    )


def _digest(text: str) -> bytes:
    digest = bytes.fromhex(text)
    if len(digest) != 32:
        raise ValueError(f"{text!r} does not have 32 bytes")
    return digest
