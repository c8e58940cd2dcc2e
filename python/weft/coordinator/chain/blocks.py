"""Decides a block: a pure function of the state, the requests and the proposer's time, so every member can check it.

A block is its `Head` followed by the requests. The head has everything that a commit changes, so old blocks replay
without any of the rules here.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from weft.coordinator.chain.requests import Request, Submitted, format_secret
from weft.coordinator.writer.deciding import PUBLISHER
from weft.coordinator.writer.idempotency import CommandResult, RepeatWindow, format_cause
from weft.ledger.core.decision_context import RNG_BYTES, DecisionContext
from weft.ledger.core.dispatch import apply, decide
from weft.ledger.core.state import Draft, State
from weft.model import commands
from weft.model.actor import parse_actor
from weft.model.batch import Batch, Entry
from weft.model.chain import Chain
from weft.model.constants import MIB
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes, log_digest
from weft.model.errors import BatchTooLarge, Internal, InvalidField, RotationRefused, Unavailable, WeftError
from weft.model.events import Event, MachineBanned, RotationAdvanced
from weft.model.ids import Cause, Position, RequestId, Term
from weft.model.keyring import Phase

EVENT_BYTES_MAX: Final = 8 * MIB
"""The events of one block. With its requests, it then stays below CometBFT's limit."""
OF_ANY_MEMBER: Final = frozenset({commands.DescribeNode, commands.RegisterObject, commands.ConfigureScheduler})
"""The commands that depend on no heartbeat. All others count only if they come from the writer."""

_REQUEST_ID: Final = re.compile(r"[A-Za-z0-9_.:-]{1,512}")
_command_decoder: Final = msgspec.msgpack.Decoder(commands.Command)
_entries_decoder: Final = msgspec.msgpack.Decoder(list[Entry])

type Outcome = CommandResult | WeftError


class MemberMarks(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a member's last request said. `complainant` is its process if it complains of the current writer."""

    number: int = 0
    complainant: str = ""
    secret_id: str = ""


class ChainMarks(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The state of the chain that is not in the log. `writer` is the member that was elected for the term `reign`."""

    members: tuple[MemberMarks, ...]
    at_ms: int = 0
    reign: Term = Term(0)
    writer: int | None = None


class Head(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The marks after a block, and its batch; empty if no command had events."""

    marks: ChainMarks
    batch: bytes


class Decided(NamedTuple):
    """A block's head in bytes, and the outcomes of each member's commands."""

    head: bytes
    outcomes: dict[int, list[Outcome]]


def first_marks(chain: Chain) -> ChainMarks:
    """The marks before the first block."""
    return ChainMarks(members=(MemberMarks(),) * len(chain.members))


def decide_block(
    chain: Chain, state: State, repeats: RepeatWindow, marks: ChainMarks, requests: Sequence[Request], at_ms: int
) -> Decided:
    """Decide the next requests of different members. `repeats` must follow from the log alone."""
    members = list(marks.members)
    for request in requests:
        complainant = request.process if request.complains and request.reign == marks.reign else ""
        members[request.member] = MemberMarks(
            number=request.number, complainant=complainant, secret_id=request.secret_id
        )
    marks = replace(marks, members=tuple(members), at_ms=at_ms)
    block = _Block(chain, state, repeats, marks)
    outcomes = {one.member: [block.decide(one, submitted) for submitted in one.commands] for one in requests}
    if sum(bool(member.complainant) for member in members) > chain.faults_max:
        marks = block.elect()
    return Decided(canonical_bytes(Head(marks=marks, batch=block.batch())), outcomes)


class _Block:
    """The events of a block so far."""

    def __init__(self, chain: Chain, state: State, repeats: RepeatWindow, marks: ChainMarks) -> None:
        self._chain, self._state, self._repeats, self._marks = chain, state, repeats, marks
        self._draft = Draft(state)
        self._entries: list[Entry] = []
        self._size_bytes = 0
        self._answers: dict[str, CommandResult] = {}

    def decide(self, request: Request, submitted: Submitted) -> Outcome:
        """Add the events of a command. Whatever goes wrong with it, it is refused and leaves no trace."""
        try:
            command, cause = _open(submitted)
            if submitted.is_named and (answer := self._answers.get(cause) or self._repeats.find(cause)) is not None:
                return answer
            self._check_sender(request, command)
            if submitted.is_named:
                self._repeats.refuse_if_forgotten(command, self._state.marks.position)
            events = decide(self._draft, command, self._context(request, submitted.actor))
            for event in events:
                self._check_members(event)
            self._add(events, cause, submitted.actor)
        except WeftError as error:
            return error
        except Exception as error:
            return Internal(f"the coordinator cannot decide this command: {type(error).__name__}")
        answer = CommandResult(Position(self._state.marks.position + bool(self._entries)), events)
        if submitted.is_named and events:
            self._answers[cause] = answer
        return answer

    def elect(self) -> ChainMarks:
        """Begin a term for the next member that has complained, since that one is known to run."""
        marks, count = self._marks, len(self._chain.members)
        first = 0 if marks.writer is None else marks.writer + 1
        writer = next(
            index % count for index in range(first, first + count) if marks.members[index % count].complainant
        )
        member = self._chain.members[writer]
        command = commands.OpenTerm(writer=marks.members[writer].complainant, address=member.address, key=member.key)
        self._size_bytes = 0  # A full block must not prevent it.
        self._add(decide(self._draft, command, self._context()), "open", None)
        assert self._draft.ledger is not None, "a chain begins with a ledger"
        members = tuple(replace(one, complainant="") for one in marks.members)
        return replace(marks, members=members, reign=self._draft.ledger.term, writer=writer)

    def batch(self) -> bytes:
        """The bytes of the batch. It has no MAC: members may hold different secrets, and the votes vouch for it."""
        ledger, marks = self._draft.ledger, self._state.marks
        assert ledger is not None, "a chain begins with a ledger"
        batch = Batch(
            cluster_id=ledger.cluster_id,
            term=ledger.term,
            publisher=PUBLISHER,
            position=Position(marks.position + 1),
            parent=marks.log_digest,
            at_ms=self._marks.at_ms,
            entries=tuple(self._entries),
        )
        return canonical_bytes(batch) if self._entries else b""

    def _context(self, request: Request | None = None, actor: str | None = None) -> DecisionContext:
        rng = log_digest(b"%s %d %d" % (self._state.marks.log_digest, self._marks.at_ms, len(self._entries)))
        silent = frozenset() if request is None else request.silent
        return DecisionContext(now_ms=self._marks.at_ms, rng=rng[:RNG_BYTES], silent=silent, actor=actor)

    def _check_sender(self, request: Request, command: commands.Command) -> None:
        is_writer = (request.member, request.reign) == (self._marks.writer, self._marks.reign)
        if not is_writer and type(command) not in OF_ANY_MEMBER:
            raise Unavailable("another member has become the writer, and nothing was done; try again", reason="busy")
        if isinstance(command, commands.OpenTerm) and (ledger := self._draft.ledger) is not None:
            own = commands.OpenTerm(writer=ledger.writer, address=ledger.address, above=max(1, command.above))
            if command != own:
                raise InvalidField("only the members' complaints change the writer", field="writer")

    def _check_members(self, event: Event) -> None:
        """Refuse what would lock a member out. Otherwise a malicious writer could stop the others."""
        members = self._chain.members
        if isinstance(event, MachineBanned) and any(member.key in (event.keys or ()) for member in members):
            raise InvalidField(
                f"the machine of node {event.node_id} is a member of the chain; first found a new chain without it, "
                "with `weft chain found`",
                field="node_id",
            )
        if not isinstance(event, RotationAdvanced):
            return
        recipients = {one.key for one in event.rotation.recipients if one.node_id is None}
        secret = format_secret(event.rotation.serial, event.rotation.secret_id)
        for member, marks in zip(members, self._marks.members, strict=True):
            if member.key not in recipients:
                raise RotationRefused(
                    f"a rotation must include every member of the chain, and this one lacks {member.address}; start "
                    "that member, or found a new chain without it, with `weft chain found`"
                )
            if event.rotation.phase is not Phase.ACCEPT and marks.secret_id != secret:
                raise Unavailable(f"{member.address} has not confirmed the new secret yet; try again", reason="busy")

    def _add(self, events: Sequence[Event], cause: str, actor: str | None) -> None:
        """Apply the events as a commit will: from their bytes."""
        first = (self._state.publishers.get(PUBLISHER) or 0) + len(self._entries) + 1
        body = canonical_bytes(
            [Entry(sequence=first + index, cause=cause, event=event, actor=actor) for index, event in enumerate(events)]
        )
        if len(body) > EVENT_BYTES_MAX:
            message = f"this needs {len(body)} bytes in the log, and the limit is {EVENT_BYTES_MAX}; split the request"
            raise BatchTooLarge(message, size_bytes=len(body), limit_bytes=EVENT_BYTES_MAX)
        if self._size_bytes + len(body) > EVENT_BYTES_MAX:
            raise Unavailable("the block is full, and nothing was done; try again", reason="busy")
        entries = _entries_decoder.decode(body)
        try:
            for entry in entries:
                apply(self._draft, entry.event)
        except Exception:
            self._draft = Draft(self._state)
            for entry in self._entries:
                apply(self._draft, entry.event)
            raise
        self._entries += entries
        self._size_bytes += len(body)


def _open(submitted: Submitted) -> tuple[commands.Command, str]:
    """The command and its cause. Only canonical bytes count, so unknown fields are refused and never skipped."""
    actor = submitted.actor
    if not _REQUEST_ID.fullmatch(submitted.request_id) or (actor is not None and actor != parse_actor(actor.encode())):
        raise InvalidField("the request id or the actor is malformed", field="cause")
    try:
        command: commands.Command = _command_decoder.decode(submitted.command)
    except UNDECODABLE as error:
        raise InvalidField(f"the command is malformed: {error}", field="command") from None
    if canonical_bytes(command) != submitted.command:
        raise InvalidField("the command is not in canonical form", field="command")
    return command, format_cause(Cause(RequestId(submitted.request_id), submitted.is_named), command)
