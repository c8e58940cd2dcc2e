"""The writer's backend in a chain. It appends nothing: it signs the waiting commands, and answers at their commit.

One request is in flight at a time, and commands that arrive meanwhile form the next. It is offered again until a
request with its number commits. If that was an earlier process's, the commands are sent under the next number.

"The writer" is the member that receives heartbeats. It is elected for one process, so replaying old blocks never makes
a member the writer, and a restart always begins a new term.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from weft.api.client.interfaces import AsyncHttp
from weft.coordinator.chain.blocks import OF_ANY_MEMBER, ChainMarks, Outcome
from weft.coordinator.chain.cache import Cached, ChainCache
from weft.coordinator.chain.requests import Request, Submitted, sign_request
from weft.coordinator.writer.deciding import Pending
from weft.coordinator.writer.writer import Writer
from weft.ledger.cometbft.interface import TRANSACTION_BYTES_MAX, CometBft
from weft.ledger.core.command_fields import check_fields
from weft.ledger.core.dispatch import NEEDS_SILENT_NODES
from weft.ledger.core.state import Draft
from weft.ledger.journal.repeated_requests import MARK
from weft.model.batch import SealedBatch
from weft.model.chain import Chain
from weft.model.commands import Command
from weft.model.digest_encoding import canonical_bytes
from weft.model.ids import NodeId, Term
from weft.model.signing_keys import SigningKey
from weft.runtime.interfaces import Clock, Random

_REQUEST_BYTES_MAX: Final = TRANSACTION_BYTES_MAX - 128
"""The rest is for the signature, and for numbers that grow."""
_OFFER_AGAIN_S: Final = 2.0
"""A member that was behind or restarting may have dropped the request, and would not take part in its block."""
_NOT_ADMITTED_S: Final = 0.25
_CLOSING_S: Final = 2.0
"""How long a stopping member waits for its last requests."""


@dataclass(frozen=True)
class ChainPorts:
    """What makes a coordinator a member. `key` is for requests, and `connect` reaches the member with a URL."""

    chain: Chain
    key: SigningKey
    cometbft: CometBft
    cache: ChainCache
    cached: Cached
    connect: Callable[[str], AsyncHttp]

    @property
    def member(self) -> int:
        """This member's number."""
        index = self.chain.index_of(self.key.public.hex())
        assert index is not None, "only a member starts"
        return index


class ChainBackend:
    """Has `marks` and `height` after the committed blocks. `secret_id` returns that of the newest secret.

    The writer's `repeats` has only the answers in the log, so that all members have the same.
    """

    def __init__(
        self,
        writer: Writer,
        ports: ChainPorts,
        clock: Clock,
        random: Random,
        *,
        silent: Callable[[], frozenset[NodeId]],
        name: str,
        secret_id: Callable[[], str],
    ) -> None:
        cached = ports.cached
        writer.adopt(cached.state, cached.answered)
        writer.accept_with(self._takes)
        self.writer, self._queue = writer, writer.queue
        self.member, self.marks, self.height = ports.member, cached.checkpoint.marks, cached.checkpoint.height
        self.on_block: Callable[[], None] = lambda: None
        self.await_writer: Callable[[], Awaitable[None]] = _nothing
        """Waits until the writer has this member's blocks, so that a caller reads its write there."""
        self._ports, self._clock, self._random, self._silent, self._secret_id = ports, clock, random, silent, secret_id
        self._process = f"{ascii(name)[1:-1][:200]}:{random.draw(4).hex()}"
        self._distrusted: Term | None = None
        self._sent: Request | None = None
        self._sent_ms = 0
        self._outcomes: asyncio.Future[list[Outcome] | None] | None = None
        self._closed_s = 0.0

    @property
    def is_waiting(self) -> bool:
        """Whether a request is in flight."""
        return self._sent is not None

    @property
    def waited_ms(self) -> int:
        """For how long the request in flight has not committed."""
        return self._clock.monotonic_ms() - self._sent_ms if self.is_waiting else 0

    @property
    def complains(self) -> bool:
        """Whether this member wants another writer."""
        return self._distrusted == self.marks.reign

    def complain(self, complains: bool) -> None:
        """Log a complaint of the current writer, or withdraw it."""
        self._distrusted = self.marks.reign if complains else None
        if self._has_news():
            self._queue.wake()

    def take_block(self, marks: ChainMarks, draft: Draft | None, sealed: SealedBatch | None) -> None:
        """Merge a committed block, whose batch is in the journal."""
        self.marks, self.height = marks, self.height + 1
        if draft is not None and sealed is not None:
            assert draft.ledger is not None, "a chain begins with a ledger"
            is_own = (marks.writer, draft.ledger.writer) == (self.member, self._process)
            if is_own and self.writer.is_leader:
                self.writer.term = draft.ledger.term
            self.writer.repeats.remember_batch(sealed.batch)
            self.writer.merge(draft, sealed)
            self.writer.count_written(sealed)
            if is_own:
                self.writer.term = draft.ledger.term
            self.writer.step_down_if_superseded()
        self.on_block()

    def take_outcomes(self, request: Request, outcomes: list[Outcome] | None) -> None:
        """A request of this member has committed. Without `outcomes`, its block has broken the rules."""
        if self._sent is None or self._outcomes is None or self._outcomes.done():
            return
        if request.nonce == self._sent.nonce:
            self._outcomes.set_result(outcomes)

    async def run(self) -> None:
        """Send requests until `close` is called, and the queue is empty."""
        while not (self._queue.is_closing and self._is_finished()):
            if not self._queue and not self._has_news():
                await self._queue.wait()
                continue
            waiting = self._queue.take()
            await self._queue.write_in_time(waiting, self._write(waiting))
        self._queue.refuse_unwritten(self._queue.take(len(self._queue)), "this member is stopping")

    def close(self) -> None:
        """Take no more commands. The writer complains of itself, so that another member takes over at once."""
        self._closed_s = asyncio.get_running_loop().time()
        self.writer.close()
        if self.writer.is_leader:
            self.complain(True)

    def _takes(self, command: Command) -> bool:
        check_fields(command)
        return self.writer.is_leader or type(command) in OF_ANY_MEMBER

    def _is_overdue(self) -> bool:
        return self._queue.is_closing and asyncio.get_running_loop().time() > self._closed_s + _CLOSING_S

    def _is_finished(self) -> bool:
        return self._is_overdue() or not (self._queue or (self.writer.is_leader and self._has_news()))

    def _has_news(self) -> bool:
        logged = self.marks.members[self.member]
        complainant = self._process if self.complains else ""
        return (logged.complainant, logged.secret_id) != (complainant, self._secret_id())

    async def _write(self, waiting: list[Pending]) -> None:
        while (size_bytes := len(canonical_bytes(request := self._request(waiting)))) > _REQUEST_BYTES_MAX:
            if not self._queue.halve(waiting, size_bytes, _REQUEST_BYTES_MAX):
                return
        self._outcomes = asyncio.get_running_loop().create_future()
        self._sent, self._sent_ms = request, self._clock.monotonic_ms()
        try:
            outcomes = await self._offer(request, self._outcomes)
        finally:
            self._sent = None
        if outcomes is None:
            self._queue.refuse_unwritten(waiting, "the chain has not confirmed this, and may still commit it")
            return
        if waiting and not self.writer.is_leader:
            await self.await_writer()
        for pending, outcome in zip(waiting, outcomes, strict=True):
            self._queue.answer(pending, outcome)

    async def _offer(self, request: Request, outcomes: "asyncio.Future[list[Outcome] | None]") -> list[Outcome] | None:
        while not outcomes.done() and not self._is_overdue():
            request = replace(request, number=self.marks.members[self.member].number + 1)
            is_admitted = await self._ports.cometbft.broadcast(sign_request(request, self._ports.key))
            await asyncio.wait({outcomes}, timeout=_OFFER_AGAIN_S if is_admitted else _NOT_ADMITTED_S)
            request = replace(request, attempt=request.attempt + 1)
        return outcomes.result() if outcomes.done() else None

    def _request(self, waiting: list[Pending]) -> Request:
        needs_silent = any(type(pending.command) in NEEDS_SILENT_NODES for pending in waiting)
        return Request(
            chain=self._ports.chain.chain_id,
            member=self.member,
            number=self.marks.members[self.member].number + 1,
            nonce=self._random.draw(8),
            reign=self.marks.reign,
            process=self._process,
            complains=self.complains,
            secret_id=self._secret_id(),
            silent=self._silent() if needs_silent else frozenset(),
            commands=tuple(
                Submitted(one.cause.partition(MARK)[0], one.named, one.actor, canonical_bytes(one.command))
                for one in waiting
            ),
        )


async def _nothing() -> None:
    return
