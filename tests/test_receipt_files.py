"""Receipts as files: any Ed25519 implementation can verify them, and every change is detected."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from nacl.signing import SigningKey as PlainKey

from weft.config.committee import safe_threshold
from weft.ledger.receipts.optimistic import Verdict, challenge, issue_optimistic
from weft.ledger.receipts.verification import handover_statement, make_receipt, tree_of, verify_receipt
from weft.model.errors import BadReceipt
from weft.model.ids import ClusterId
from weft.model.merkle import MerkleTree, root_of_path
from weft.model.receipt import Claim, Committee, Member, SignedRun, Statement, session_id, workload_id
from weft.model.receipt_file import SignedReceipt
from weft.model.signing_keys import Domain, SigningKey

FIRST_KEY, SECOND_KEY = (PlainKey(bytes([number]) * 32) for number in (1, 2))
"""Used as the keys of two committees, because a threshold signature is a plain Ed25519 signature."""
PEER_KEY = SigningKey(bytes(32), Domain.OPTIMISTIC)


def committee_of(key: PlainKey, epoch: int = 1, **more: Any) -> Committee:
    members = tuple(Member(public_key=bytes([n]) * 32, address=f"http://c{n}") for n in range(3))
    members = (*members, Member(public_key=PEER_KEY.public, address="http://c3"))
    return Committee(
        log_id=ClusterId(bytes(16)), epoch=epoch, threshold=3, group_key=bytes(key.verify_key), members=members, **more
    )


def receipts_of(key: PlainKey, *committees: Committee, count: int = 5) -> list[SignedReceipt]:
    committee, signers = committees[0], (1, 2, 4)
    claims = [
        Claim(number=7 + n, workload_id=workload_id(f"w{n}"), blob_hash=bytes(32), nodes=("n1", "n2"), at_ms=n)
        for n in range(count)
    ]
    tree = tree_of(claims, committee.epoch)
    statement = Statement(
        log_id=committee.log_id,
        committee_digest=committee.digest,
        epoch=committee.epoch,
        first=7,
        count=count,
        root=tree.root,
        at_ms=99,
    )
    signature = key.sign(statement.message(signers)).signature
    run = SignedRun(
        epoch=committee.epoch, first=7, count=count, root=tree.root, at_ms=99, signers=signers, signature=signature
    )
    return [make_receipt(claim, run, tree, committees) for claim in claims]


def test_one_signature_covers_all_receipts_of_run() -> None:
    receipts = receipts_of(FIRST_KEY, committee_of(FIRST_KEY))
    assert len({receipt.signature for receipt in receipts}) == 1
    for receipt in receipts:
        verify_receipt(msgspec.json.decode(msgspec.json.encode(receipt), type=SignedReceipt))


@pytest.mark.parametrize(
    ("change", "check"),
    [
        ({"nodes": ["n1", "n3"]}, "signature"),
        ({"at_ms": 5}, "signature"),
        ({"number": 8}, "signature"),
        ({"number": 70}, "path"),
        ({"path": []}, "path"),
        ({"signers": [1, 2, 3]}, "signature"),
        ({"signers": [1, 2]}, "threshold"),
        ({"signers": [1, 2, 2]}, "signers"),
        ({"signers": [1, 2, 5]}, "signers"),
        ({"epoch": 2}, "epoch"),
        ({"committees": []}, "epoch"),
        ({"committees": [committee_of(SECOND_KEY)]}, "signature"),
        ({"signature": "00" * 64}, "signature"),
        ({"signature": ""}, "signature"),
        ({"workload_id": "zz"}, "fields"),
        ({"at_ms": -1}, "fields"),
    ],
)
def test_changed_receipt_names_failed_check(change: dict[str, Any], check: str) -> None:
    receipt = msgspec.to_builtins(receipts_of(FIRST_KEY, committee_of(FIRST_KEY))[0])
    if change.get("committees"):
        change = {"committees": msgspec.to_builtins(receipts_of(SECOND_KEY, committee_of(SECOND_KEY))[0])["committees"]}
    with pytest.raises(BadReceipt) as refused:
        verify_receipt(msgspec.convert({**receipt, **change}, SignedReceipt))
    assert refused.value.check == check


def test_key_before_handover_verifies_later_receipt() -> None:
    old, plain = committee_of(FIRST_KEY), committee_of(SECOND_KEY, 2)
    signature = FIRST_KEY.sign(handover_statement(old, plain).message((1, 2, 3))).signature
    new = committee_of(SECOND_KEY, 2, predecessor_signers=(1, 2, 3), predecessor_signature=signature)
    verify_receipt(receipts_of(SECOND_KEY, new, old)[0], old.group_key.hex())
    for chain in ((plain, old), (new,)):
        with pytest.raises(BadReceipt):
            verify_receipt(receipts_of(SECOND_KEY, *chain)[0], old.group_key.hex())
    with pytest.raises(BadReceipt):
        verify_receipt(receipts_of(SECOND_KEY, new, old)[0], "00" * 32)


@given(st.integers(1, 40), st.data())
def test_merkle_path_proves_item_and_position(count: int, data: st.DataObject) -> None:
    items = [bytes([number]) for number in range(count)]
    index = data.draw(st.integers(0, count - 1))
    tree = MerkleTree(items)
    path = tree.path(index)
    assert root_of_path(items[index], index, count, path) == tree.root
    other = data.draw(st.integers(0, count - 1))
    assert (root_of_path(items[index], other, count, path) == tree.root) is (other == index)


def test_optimistic_receipt_can_be_challenged() -> None:
    receipt = receipts_of(FIRST_KEY, committee_of(FIRST_KEY))[0]
    claim = Claim(
        number=7, workload_id=workload_id("w0"), blob_hash=bytes(32), nodes=tuple(receipt.nodes), at_ms=receipt.at_ms
    )
    consistent = issue_optimistic(claim, committee_of(FIRST_KEY), PEER_KEY, 1_000, 50)
    assert challenge(consistent, receipt, 2_000) is Verdict.CONFIRMED
    contradicting = issue_optimistic(
        msgspec.structs.replace(claim, nodes=("n9",)), committee_of(FIRST_KEY), PEER_KEY, 1_000, 50
    )
    assert challenge(contradicting, receipt, 1_050) is Verdict.CONTRADICTED
    assert challenge(contradicting, receipt, 1_051) is Verdict.TOO_LATE
    with pytest.raises(BadReceipt):
        challenge(msgspec.structs.replace(contradicting, nodes=["n8"]), receipt, 1_000)


def test_session_id_matches_storage_api() -> None:
    assert session_id(b"\1" * 32).hex() == "55d5232ab991b3d558d69c5fe84126e51f2fd8fd8a6b3e61e7b36c73d0f387af"


def test_any_two_signer_groups_share_honest_member() -> None:
    for members in range(2, 65):
        faulty, threshold = (members - 1) // 3, safe_threshold(members)
        assert 2 * threshold - members > faulty
        assert threshold <= members - faulty, "the honest members can sign alone"
