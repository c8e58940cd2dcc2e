"""Errors of committees and of the receipts that they sign."""

from weft.model.errors.tree import Conflict, Failed, Invalid, NotFound, Rejected


class CommitteeNotFound(NotFound, code="COMMITTEE_NOT_FOUND"):
    """No committee has been formed, or this coordinator has no share of its key. Facts: epoch."""


class ReceiptNotFound(NotFound, code="RECEIPT_NOT_FOUND"):
    """No receipt was requested for this workload, or it is old and is retained only in the log. Facts: workload."""


class ReceiptPending(Conflict, code="RECEIPT_PENDING"):
    """The committee has not signed this receipt yet. Facts: workload, number."""


class BadReceipt(Invalid, code="BAD_RECEIPT"):
    """Receipt verification failed; `check` identifies the failed check. Facts: check."""


class VoteRefused(Rejected, code="VOTE_REFUSED"):
    """A coordinator refused to vote or to sign; `check` gives the reason. Facts: check, member."""


class BadMessage(Rejected, code="BAD_PEER_MESSAGE"):
    """A message between coordinators is forged, too old or replayed. Facts: check."""


class BadShare(Rejected, code="bad_share"):
    """A signer sent an invalid signature share or commitment. Facts: culprits, their numbers separated by commas."""


class NonceReused(Rejected, code="nonce_reused"):
    """A signing nonce was reused. Two signatures with the same nonces would reveal the key share."""


class CommitteeFailed(Failed, code="COMMITTEE_FAILED", temporary=True):
    """The committee did not sign: too few members responded in time, or too many refused. Facts: state, reasons."""
