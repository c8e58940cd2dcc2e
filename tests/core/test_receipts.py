"""Receipts in the log: numbers, signed runs, epochs, and limits."""

import pytest
from nacl.signing import SigningKey

from harness.core import CoreHarness, replay
from weft.ledger.core import receipt
from weft.ledger.core.receipt import claims_between, marks_of, signed_claim
from weft.ledger.core.snapshot import describe, restore
from weft.ledger.core.state import State, state_digest
from weft.ledger.receipts.verification import tree_of
from weft.model.commands import DestroyCluster, FormCommittee, FoundCluster, RecordReceipts, RequestReceipt
from weft.model.errors import Busy, CommitteeNotFound, InvalidField, ReceiptNotFound, ReceiptPending, StaleGeneration
from weft.model.receipt import Committee, Member, SignedRun, Statement, workload_id

MEMBERS = tuple(Member(public_key=bytes([number]) * 32, address=f"http://c{number}") for number in range(4))


def committee(state: State, epoch: int = 1) -> FormCommittee:
    """A committee's signature is a plain Ed25519 signature under its group key, so one key can stand for it."""
    key = bytes(SigningKey(bytes([epoch]) * 32).verify_key)
    return FormCommittee(
        committee=Committee(log_id=state.ledger.cluster_id, epoch=epoch, threshold=3, group_key=key, members=MEMBERS)
    )


def request(name: str, *nodes: str) -> RequestReceipt:
    return RequestReceipt(workload_id=workload_id(name), blob_hash=bytes(32), nodes=nodes or ("n1",))


def signed(state: State, first: int, count: int, epoch: int = 1) -> RecordReceipts:
    signer, claims = committee(state, epoch).committee, claims_between(state, first, count)
    common = {"epoch": epoch, "first": first, "count": count, "root": tree_of(claims, epoch).root, "at_ms": 1}
    message = Statement(log_id=signer.log_id, committee_digest=signer.digest, **common).message((1, 2, 3))
    signature = SigningKey(bytes([epoch]) * 32).sign(message).signature
    return RecordReceipts(run=SignedRun(signers=(1, 2, 3), signature=signature, **common))


def core_with_committee() -> CoreHarness:
    core = CoreHarness()
    core.execute(committee(core.state))
    return core


def test_receipts_are_signed_in_order_of_number() -> None:
    core = core_with_committee()
    for name in "abc":
        core.execute(request(name))
    with pytest.raises(ReceiptPending):
        signed_claim(core.state, workload_id("b"))
    with pytest.raises(InvalidField):
        core.execute(signed(core.state, 2, 1))
    core.execute(signed(core.state, 1, 2))
    claim, run = signed_claim(core.state, workload_id("b"))
    assert (claim.number, run.first) == (2, 1)
    assert [each.number for each in claims_between(core.state, run.first, run.count)] == [1, 2]
    assert core.execute(signed(core.state, 1, 2)) == (), "a repeated signature changes nothing"
    with pytest.raises(ReceiptNotFound):
        signed_claim(core.state, workload_id("d"))


def test_changed_placement_gets_new_receipt() -> None:
    core = core_with_committee()
    core.execute(request("a", "n1"))
    assert core.execute(request("a", "n1")) == ()
    core.execute(request("a", "n2"))
    assert core.state.claim_numbers.get(workload_id("a")) == 2


def test_receipt_needs_committee() -> None:
    with pytest.raises(CommitteeNotFound):
        CoreHarness().execute(request("a"))


def test_signature_of_old_epoch_is_refused() -> None:
    core = core_with_committee()
    core.execute(request("a"))
    core.execute(committee(core.state, 2))
    with pytest.raises(StaleGeneration):
        core.execute(signed(core.state, 1, 1, epoch=1))
    with pytest.raises(StaleGeneration):
        core.execute(committee(core.state, 2 + 2))
    core.execute(signed(core.state, 1, 1, epoch=2))


def test_waiting_and_signed_receipts_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receipt, "RECEIPTS_KEPT_MAX", 4)
    monkeypatch.setattr(receipt, "RECEIPTS_WAITING_MAX", 3)
    core = core_with_committee()
    for number in range(1, 20, 2):
        core.execute(request(str(number)))
        core.execute(request(str(number + 1)))
        core.execute(signed(core.state, number, 2))
        assert len(core.state.claims) <= 6
    assert signed_claim(core.state, workload_id("20"))[0].number == 20
    with pytest.raises(ReceiptNotFound):
        signed_claim(core.state, workload_id("2"))
    for name in "abc":
        core.execute(request(name))
    with pytest.raises(Busy):
        core.execute(request("d"))
    assert marks_of(core.state) == core.state.receipt_marks


def test_receipts_survive_replay_snapshot_and_cluster_end() -> None:
    core = core_with_committee()
    core.execute(FoundCluster(name="c", nodes=()))
    core.execute(request("a"))
    core.execute(signed(core.state, 1, 1))
    core.execute(request("b"))
    core.execute(DestroyCluster())
    assert state_digest(replay(core.log)) == state_digest(core.state)
    restored = restore(describe(core.state))
    assert restored.receipt_marks == core.state.receipt_marks
    assert signed_claim(restored, workload_id("a")) == signed_claim(core.state, workload_id("a"))
