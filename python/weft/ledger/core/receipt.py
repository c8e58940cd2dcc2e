"""Receipts and committees in the log: requested, numbered, signed in runs, and forgotten when they are old.

A request gets the next number at once, and the committee signs later. So a committee that is slow or down never delays
the log. Numbers are signed in order and without gaps, many at a time.

The state has the last `RECEIPTS_KEPT_MAX` receipts. Older ones are only in the log, and in the files that their owners
saved. Destroying the cluster does not remove receipts: a number that was signed once must not be given again.
"""

from typing import Final

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.state import Draft, ReceiptMarks, View
from weft.model.commands import FormCommittee, RecordReceipts, RequestReceipt
from weft.model.errors import Busy, CommitteeNotFound, InvalidField, ReceiptNotFound, ReceiptPending, StaleGeneration
from weft.model.events import CommitteeFormed, Event, ReceiptRequested, ReceiptsSigned
from weft.model.receipt import Claim, Committee, SignedRun

RECEIPTS_KEPT_MAX: Final = 100_000
"""Receipts that a coordinator can return, at 300 bytes each. Older ones are still in the log."""
RECEIPTS_WAITING_MAX: Final = 16_384
"""Receipts that may wait for a committee. A committee that signs at all needs a second for them."""
RECEIPTS_RUN_MAX: Final = 1_024
"""Receipts under one signature. A receipt's path then has at most ten digests."""
COMMITTEES_KEPT_MAX: Final = 64
"""Epochs whose committee a coordinator remembers. A receipt contains as many hand-overs at most."""


def current_committee(view: View) -> Committee:
    """The committee of the current epoch. Raises `CommitteeNotFound`."""
    committee = view.committees.get(view.receipt_marks.epoch)
    if committee is None:
        raise CommitteeNotFound(
            "no committee signs receipts for this log; set WEFT_PEERS to the other coordinators' URLs", epoch=0
        )
    return committee


def signed_claim(view: View, workload_id: bytes) -> tuple[Claim, SignedRun]:
    """A workload's latest receipt, and the run that it was signed in.

    Raises `ReceiptNotFound`, or `ReceiptPending` if it is not signed yet.
    """
    number = view.claim_numbers.get(workload_id)
    claim = None if number is None else view.claims.get(number)
    if number is None or claim is None:
        raise ReceiptNotFound("no receipt was requested for this workload", workload=workload_id.hex())
    if number > view.receipt_marks.signed:
        raise ReceiptPending(
            f"receipt {number} is not signed yet; try again", workload=workload_id.hex(), number=number
        )
    return claim, run_of(view, number)


def run_of(view: View, number: int) -> SignedRun:
    """The run that a signed receipt is in. It is stored under its first number, at most `RECEIPTS_RUN_MAX` below."""
    while (run := view.runs.get(number)) is None:
        number -= 1
        assert number > 0, "a signed receipt is in a run"
    return run


def claims_between(view: View, first: int, count: int) -> tuple[Claim, ...]:
    """The claims `first` to `first + count - 1`, without those that this state does not have."""
    found = (view.claims.get(number) for number in range(first, first + count))
    return tuple(claim for claim in found if claim is not None)


def decide_request_receipt(view: View, command: RequestReceipt, context: DecisionContext) -> tuple[Event, ...]:
    """Give the next number to a workload; the same request again changes nothing. Raises `Busy` if too many wait."""
    current_committee(view)
    marks = view.receipt_marks
    known = view.claims.get(view.claim_numbers.get(command.workload_id) or 0)
    if known is not None and (known.blob_hash, known.nodes) == (command.blob_hash, command.nodes):
        return ()
    if marks.requested - marks.signed >= RECEIPTS_WAITING_MAX:
        raise Busy(
            f"{RECEIPTS_WAITING_MAX} receipts are already waiting for the committee; try again when it has signed them"
        )
    claim = Claim(
        number=marks.requested + 1,
        workload_id=command.workload_id,
        blob_hash=command.blob_hash,
        nodes=command.nodes,
        at_ms=context.now_ms,
    )
    return (ReceiptRequested(claim=claim),)


def decide_record_receipts(view: View, command: RecordReceipts, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Record a signature. A run that was signed before changes nothing, so that an attempt can be repeated."""
    marks, run = view.receipt_marks, command.run
    if run.first <= marks.signed:
        return ()
    if run.first != marks.signed + 1 or run.first + run.count - 1 > marks.requested or run.count < 1:
        raise InvalidField(f"receipts are signed in order, and {marks.signed + 1} is the next", field="first")
    if run.count > RECEIPTS_RUN_MAX:
        raise InvalidField(f"one signature covers at most {RECEIPTS_RUN_MAX} receipts", field="count")
    if run.epoch != marks.epoch:
        raise StaleGeneration(f"epoch {run.epoch} has ended; this is epoch {marks.epoch}")
    return (ReceiptsSigned(run=run),)


def decide_form_committee(view: View, command: FormCommittee, context: DecisionContext) -> tuple[Event, ...]:
    """Begin the next epoch with this committee."""
    committee, epoch = command.committee, view.receipt_marks.epoch
    if view.committees.get(committee.epoch) == committee:
        return ()
    if committee.epoch != epoch + 1:
        raise StaleGeneration(f"the next epoch is {epoch + 1}, not {committee.epoch}")
    return (CommitteeFormed(committee=committee, at_ms=context.now_ms),)


def apply_receipt_requested(draft: Draft, event: ReceiptRequested) -> None:
    """Store the claim under its number."""
    claim, marks = event.claim, draft.receipt_marks
    draft.claims.put(claim.number, claim)
    draft.claim_numbers.put(claim.workload_id, claim.number)
    draft.receipt_marks = marks._replace(requested=claim.number, oldest=marks.oldest or claim.number)


def apply_receipts_signed(draft: Draft, event: ReceiptsSigned) -> None:
    """Store the signature, and forget the oldest runs if there are too many receipts."""
    run, marks = event.run, draft.receipt_marks
    draft.runs.put(run.first, run)
    signed, oldest = run.first + run.count - 1, marks.oldest
    while (
        signed - oldest >= RECEIPTS_KEPT_MAX and (old := draft.runs.get(oldest)) is not None and old.first < run.first
    ):
        for number in range(old.first, old.first + old.count):
            claim = draft.claims.get(number)
            if claim is not None and draft.claim_numbers.get(claim.workload_id) == number:
                draft.claim_numbers.remove(claim.workload_id)
            draft.claims.remove(number)
        draft.runs.remove(old.first)
        oldest = old.first + old.count
    draft.receipt_marks = marks._replace(signed=signed, oldest=oldest)


def apply_committee_formed(draft: Draft, event: CommitteeFormed) -> None:
    """Begin the committee's epoch."""
    epoch = event.committee.epoch
    draft.committees.put(epoch, event.committee)
    draft.committees.remove(epoch - COMMITTEES_KEPT_MAX)
    draft.receipt_marks = draft.receipt_marks._replace(epoch=epoch)


def marks_of(view: View) -> ReceiptMarks:
    """The marks that follow from the tables, for a state that was restored from a snapshot."""
    numbers = list(view.claims.keys())
    runs = list(view.runs.values())
    return ReceiptMarks(
        requested=max(numbers, default=0),
        signed=max((run.first + run.count - 1 for run in runs), default=0),
        oldest=min(numbers, default=0),
        epoch=max(view.committees.keys(), default=0),
    )
