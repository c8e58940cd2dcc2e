"""Verifies the signatures in commands, so that a coordinator cannot speak for a machine or for the committee."""

from contextlib import suppress
from typing import Final

import msgspec

from weft.ledger.core.receipt import claims_between, current_committee
from weft.ledger.core.state import View
from weft.ledger.receipts.verification import check_handover, check_signature, check_signers, tree_of
from weft.model.access import Rotation
from weft.model.commands import AdvanceRotation, Command, FormCommittee, PresentKey, RecordReceipts, Signed
from weft.model.errors import BadReceipt, BadSignature
from weft.model.receipt import COMMITTEE_MEMBERS_MAX, Committee, SignedRun, Statement
from weft.model.signing_keys import Domain, PublicKey, verify


class _Message(msgspec.Struct, frozen=True):
    """The parts of a keyring report or a rotation order that reach the log."""

    node_id: str | None = None
    rotation: Rotation | None = None


_DEPTH_MAX: Final = 8
"""Whether a deeply nested message can be decoded would depend on the caller's stack, and so differ between members."""


def check_signatures(view: View, command: Command) -> None:
    """Raise `BadSignature` or `BadReceipt`. The command's fields and its order in the log are valid."""
    match command:
        case PresentKey():
            _check_machine(command.key, command.signed, ("KeyringReport", _Message(node_id=command.node_id)))
        case AdvanceRotation():
            _check_machine(command.key, command.signed, ("RotationOrder", _Message(rotation=command.rotation)))
        case RecordReceipts():
            _check_run(view, command.run)
        case FormCommittee():
            _check_committee(view, command.committee)


def _check_machine(key: str, signed: Signed, expected: tuple[str, _Message]) -> None:
    verify(PublicKey(bytes.fromhex(key)), Domain.MACHINE, signed.message, signed.signature)
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        message = msgspec.msgpack.decode(signed.message)
        if _is_shallow(message, _DEPTH_MAX) and msgspec.convert(message, tuple[str, _Message]) == expected:
            return
    raise BadSignature(f"key {key} has signed another message than this {expected[0]}", public_key=key)


def _is_shallow(value: object, depth: int) -> bool:
    if not isinstance(value, dict | list | tuple):
        return True
    parts = [*value, *value.values()] if isinstance(value, dict) else value
    return depth > 0 and all(_is_shallow(part, depth - 1) for part in parts)


def _check_run(view: View, run: SignedRun) -> None:
    committee = current_committee(view)
    check_signers(committee, run.signers)
    if run.root != tree_of(claims_between(view, run.first, run.count), run.epoch).root:
        raise BadReceipt("the signed root is not that of the receipts in the log", check="path")
    statement = Statement(
        log_id=committee.log_id,
        committee_digest=committee.digest,
        epoch=run.epoch,
        first=run.first,
        count=run.count,
        root=run.root,
        at_ms=run.at_ms,
    )
    check_signature(committee, statement, run.signers, run.signature)


def _check_committee(view: View, committee: Committee) -> None:
    """A committee without a handover is valid: an operator replaces one that has lost its key, and receipts show it."""
    count = len(committee.members)
    if view.ledger is None or committee.log_id != view.ledger.cluster_id:
        raise BadReceipt("the committee belongs to another log", check="handover")
    if not count // 2 < committee.threshold <= count <= COMMITTEE_MEMBERS_MAX:
        raise BadReceipt(f"{committee.threshold} is not a majority of {count} members", check="threshold")
    if committee.predecessor_signers or committee.predecessor_signature:
        check_handover(current_committee(view), committee)
