"""The HTTP handlers for receipts, the committee, and messages from other coordinators."""

import base64
from collections import OrderedDict
from typing import Final

from weft.api.overview import ReceiptsOverview
from weft.api.receipts import (
    CommitteeInfo,
    CommitteeKey,
    CommitteeMemberInfo,
    PeerMessage,
    ReceiptLine,
    ReceiptLines,
    ReceiptRequestedBody,
)
from weft.api.server import Call
from weft.coordinator.committee.peers import PeerHealth
from weft.coordinator.committee.receipt_signing import Receipts
from weft.coordinator.liveness.placement_nodes import Roster
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.receipt import claims_between, current_committee, run_of, signed_claim
from weft.ledger.receipts.verification import make_receipt, tree_of
from weft.model.commands import RequestReceipt
from weft.model.errors import BadMessage, CommitteeNotFound, NoSuitableNode, ReceiptNotFound, ReceiptPending
from weft.model.ids import Cause
from weft.model.merkle import MerkleTree
from weft.model.receipt import Committee, workload_id
from weft.model.receipt_file import SignedReceipt
from weft.model.url_redaction import redact

OVERVIEW_RECEIPTS_MAX: Final = 5
"""Receipts in the overview. `weft receipt list` shows all."""

_LOST_KEY: Final = (
    "it responds with a different key: the coordinator lost its data directory and its share of the committee's key. "
    "`weft receipt committee --rotate` gives it one"
)
_TREES_MAX: Final = 16
"""Runs whose tree is kept, at up to 100 kB each."""


class ReceiptHandlers:
    """Handles requests for receipts. Every coordinator answers reads from its own state."""

    def __init__(self, writer: Writer, receipts: Receipts | None, roster: Roster, changes: Changes) -> None:
        self._writer = writer
        self._receipts = receipts
        self._roster = roster
        self._changes = changes
        self._trees: OrderedDict[int, MerkleTree] = OrderedDict()

    async def request_receipt(self, call: Call) -> ReceiptRequestedBody:
        """POST /receipts."""
        receipts, body = self._configured(), call.body
        nodes = self._roster.place(body.workload, body.rf)
        if not nodes:
            raise NoSuitableNode("there is no node to place this on", nodes=0)
        workload = workload_id(body.workload)
        number = await self.certify(workload, workload, tuple(nodes), call.cause)
        claim = self._writer.state.claims.get(number)
        assert claim is not None, "a receipt that has a number has a claim"
        return ReceiptRequestedBody(
            workload_id=workload.hex(), number=number, nodes=list(claim.nodes), optimistic=receipts.vouch(claim)
        )

    async def certify(self, workload: bytes, blob_hash: bytes, nodes: tuple[str, ...], cause: Cause) -> int:
        """Request a receipt; returns its number."""
        await self._writer.submit(RequestReceipt(workload_id=workload, blob_hash=blob_hash, nodes=nodes), cause)
        number = self._writer.state.claim_numbers.get(workload)
        if number is None:
            raise ReceiptNotFound("the receipt is too old and is no longer retained")
        return number

    async def show_receipt(self, call: Call) -> SignedReceipt:
        """GET /receipts/{workload}."""
        state, workload = self._writer.state, workload_id(call.path["workload"])

        def is_signed() -> bool:
            number = state.claim_numbers.get(workload)
            return number is None or number <= state.receipt_marks.signed

        await self._changes.until(is_signed, call.query.wait_ms)
        try:
            claim, run = signed_claim(state, workload)
        except ReceiptPending as error:
            if self._receipts is None or not self._receipts.trouble:
                raise
            raise ReceiptPending(
                f"receipt {error.facts['number']} is not signed: {self._receipts.trouble}", **error.facts
            ) from error
        tree = self._trees.get(run.first)
        if tree is None:
            # A run's receipts are often fetched one after the other, and the tree takes a few milliseconds.
            tree = self._trees[run.first] = tree_of(claims_between(state, run.first, run.count), run.epoch)
            if len(self._trees) > _TREES_MAX:
                self._trees.popitem(last=False)
        committees = [state.committees.get(epoch) for epoch in range(run.epoch, 0, -1)]
        return make_receipt(claim, run, tree, [each for each in committees if each is not None])

    async def list_receipts(self, call: Call) -> ReceiptLines:
        """GET /receipts."""
        marks = self._writer.state.receipt_marks
        lines = self._lines(call.query.after + 1, call.query.limit)
        return ReceiptLines(requested=marks.requested, signed=marks.signed, receipts=lines)

    def describe(self) -> ReceiptsOverview | None:
        """The committee and the newest receipts, for the overview; None if there is no committee."""
        state = self._writer.state
        marks = state.receipt_marks
        if not marks.epoch:
            return None
        return ReceiptsOverview(
            committee=self._describe(current_committee(state)),
            requested=marks.requested,
            signed=marks.signed,
            newest=self._lines(marks.requested + 1 - OVERVIEW_RECEIPTS_MAX, OVERVIEW_RECEIPTS_MAX),
        )

    def _lines(self, first: int, limit: int) -> list[ReceiptLine]:
        """Up to `limit` receipts, from the number `first` on."""
        state = self._writer.state
        marks = state.receipt_marks
        first = max(first, marks.oldest)
        lines: list[ReceiptLine] = []
        epoch, run_ends = None, 0
        for number in range(first, min(first + limit, marks.requested + 1)):
            claim = state.claims.get(number)
            if claim is None:
                continue
            if number > marks.signed:
                epoch = None
            elif number > run_ends:
                run = run_of(state, number)
                epoch, run_ends = run.epoch, run.first + run.count - 1
            lines.append(
                ReceiptLine(
                    number=number,
                    workload_id=claim.workload_id.hex(),
                    nodes=list(claim.nodes),
                    at_ms=claim.at_ms,
                    epoch=epoch,
                )
            )
        return lines

    async def show_committee(self, _: Call) -> CommitteeInfo:
        """GET /committee."""
        return self._describe(current_committee(self._writer.state))

    async def form_committee(self, call: Call) -> CommitteeInfo:
        """POST /committee."""
        return self._describe(await self._configured().form_committee(replaces=call.body.replace))

    async def take_peer_message(self, call: Call) -> PeerMessage:
        """POST /peer/message."""
        try:
            envelope = base64.b64decode(call.body.envelope, validate=True)
        except ValueError as error:
            raise BadMessage("the envelope is not base64", check="format") from error
        return PeerMessage(envelope=base64.b64encode(await self._configured().member.answer(envelope)).decode())

    def _configured(self) -> Receipts:
        if self._receipts is None:
            raise CommitteeNotFound(
                "this coordinator is in no committee: WEFT_PEERS does not list the other coordinators", epoch=0
            )
        return self._receipts

    def _describe(self, committee: Committee) -> CommitteeInfo:
        own, members = self._receipts, list[CommitteeMemberInfo]()
        for number, member in enumerate(committee.members, 1):
            status = PeerHealth() if own is None else own.peers.status_of(member.address)
            blamed = None if own is None else own.proposer.faulty.faults.get(member.public_key)
            fault = None if blamed is None else blamed.reason
            if fault is None and status.public_key not in (b"", member.public_key):
                fault = _LOST_KEY
            is_self = own is not None and member.public_key == own.public_key
            members.append(
                CommitteeMemberInfo(
                    number=number,
                    public_key=member.public_key.hex(),
                    address=redact(member.address),
                    state="self" if is_self else status.state.value,
                    last_seen_ms=status.last_seen_ms,
                    fault=fault,
                )
            )
        return CommitteeInfo(
            log_id=committee.log_id.hex(),
            epoch=committee.epoch,
            threshold=committee.threshold,
            group_key=committee.group_key.hex(),
            members=members,
            keys=[
                CommitteeKey(epoch=epoch, group_key=each.group_key.hex(), follows=bool(each.predecessor_signature))
                for epoch in range(committee.epoch, 0, -1)
                if (each := self._writer.state.committees.get(epoch)) is not None
            ],
            trouble=None if own is None else own.trouble or None,
        )
