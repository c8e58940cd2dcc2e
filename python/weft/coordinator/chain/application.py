"""What CometBFT calls: it admits requests, proposes and checks blocks, and commits them."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

import msgspec

from weft.coordinator.chain.backend import ChainBackend
from weft.coordinator.chain.blocks import Decided, Head, decide_block
from weft.coordinator.chain.cache import ChainCache, Checkpoint
from weft.coordinator.chain.requests import Request, open_request
from weft.coordinator.chain.suspects import Suspects
from weft.ledger.cometbft.interface import TRANSACTION_BYTES_MAX
from weft.ledger.core.replay import follow
from weft.ledger.journal import Journal
from weft.model.batch import unseal
from weft.model.chain import Chain
from weft.model.ids import Position
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log, Metrics

AHEAD_MS_MAX: Final = 60_000
"""How far a proposer's clock may be ahead. There is no bound below, or a delayed proposal would never become valid."""
REQUESTS_BYTES_MAX: Final = 2 * TRANSACTION_BYTES_MAX
"""The requests of one block."""
_ADMITTED_MAX: Final = 8
"""Requests of one member between two commits, so that it cannot fill CometBFT's queue. An honest one needs two."""

_MISTIMED: Final = "its time is ahead of this member's clock"

_head_decoder: Final = msgspec.msgpack.Decoder(Head)


class ChainApplication:
    """An `Application` that commits to `journal` and merges into the writer's state."""

    def __init__(
        self,
        chain: Chain,
        backend: ChainBackend,
        journal: Journal,
        cache: ChainCache,
        clock: Clock,
        log: Log,
        metrics: Metrics,
    ) -> None:
        self._chain, self._backend, self._journal, self._cache = chain, backend, journal, cache
        self._clock, self._log = clock, log
        self.suspects, self._last_rejection = Suspects(clock), ""
        self._admitted: Counter[int] = Counter()
        self._last: tuple[Sequence[bytes], Decided] | None = None
        """The block that was last decided at this height. It is usually the one that is voted on and committed."""
        self._rejected = metrics.counter("weft_proposals_rejected_total", "Proposed blocks that broke the rules.")
        metrics.gauge("weft_chain_height", "Blocks that this member has committed.", lambda: self.height)

    @property
    def height(self) -> int:
        return self._backend.height

    def resume(self) -> int:
        self._admitted.clear()
        return self.height

    def admit(self, transaction: bytes) -> bool:
        """Later requests are admitted too, because their member may have committed a block before this one."""
        request = open_request(transaction, self._chain)
        if request is None or self._ahead(request) < 0 or self._admitted[request.member] >= _ADMITTED_MAX:
            return False
        self._admitted[request.member] += 1
        return True

    def keep(self, transaction: bytes) -> bool:
        return self._next_request(transaction) is not None

    def propose(self, waiting: Sequence[bytes]) -> Sequence[bytes]:
        chosen: dict[int, tuple[bytes, Request]] = {}
        space_bytes = REQUESTS_BYTES_MAX
        for transaction in waiting:
            request = self._next_request(transaction) if len(transaction) <= space_bytes else None
            if request is not None and request.member not in chosen:
                chosen[request.member] = transaction, request
                space_bytes -= len(transaction)
        if not chosen:
            return []
        transactions, requests = zip(*chosen.values(), strict=True)
        decided = self._decide(requests, max(self._backend.marks.at_ms, self._clock.now_ms()))
        block = [decided.head, *transactions]
        self._last = block, decided
        return block

    def accepts(self, block: Sequence[bytes]) -> bool:
        if block and isinstance(reason := self._check(block), str):
            self._rejected.add()
            self._last_rejection = reason
            self._log.limited_warning("a proposed block was rejected", reason=reason, height=self.height + 1)
            return False
        return True

    def blame(self, member: int) -> None:
        self.suspects.add(member, is_mistimed=self._last_rejection == _MISTIMED)

    async def commit(self, block: Sequence[bytes]) -> None:
        backend, state = self._backend, self._backend.writer.state
        head = _head_decoder.decode(block[0]) if block else Head(marks=backend.marks, batch=b"")
        own = self._own_request(block) if backend.is_waiting else None
        decided = self._check(block, is_committed=True) if own is not None else None
        sealed = unseal(head.batch, Position(state.marks.position + 1)) if head.batch else None
        draft = None if sealed is None else follow(state, sealed)
        if sealed is not None:
            await self._journal.append(sealed, state.marks.position)
        end = (draft or state).marks
        self._cache.write_checkpoint(
            Checkpoint(
                chain=self._chain.chain_id,
                height=self.height + 1,
                marks=head.marks,
                position=end.position,
                log_digest=end.log_digest,
            )
        )
        self._last = None
        self._admitted.clear()
        backend.take_block(head.marks, draft, sealed)
        if own is not None:
            backend.take_outcomes(own, decided.outcomes[own.member] if isinstance(decided, Decided) else None)

    def _check(self, block: Sequence[bytes], *, is_committed: bool = False) -> Decided | str:
        """Decide a block again; returns the reason if it breaks the rules."""
        if self._last is not None and self._last[0] == block:
            return self._last[1]
        if len(block) - 1 > len(self._chain.members):
            return "it has more requests than the chain has members"
        if sum(map(len, block[1:])) > REQUESTS_BYTES_MAX:
            return "its requests are too large"
        requests = [request for transaction in block[1:] if (request := self._next_request(transaction)) is not None]
        if not requests or len({request.member for request in requests}) != len(block) - 1:
            return "it has no request, or one that is forged or repeated"
        try:
            at_ms, last_ms = _head_decoder.decode(block[0]).marks.at_ms, self._backend.marks.at_ms
        except msgspec.DecodeError, UnicodeDecodeError:
            return "its head is malformed"
        if not is_committed and at_ms < last_ms:
            return "its time is before the last block's"
        if not is_committed and at_ms > max(last_ms, self._clock.now_ms() + AHEAD_MS_MAX):
            return _MISTIMED
        decided = self._decide(requests, at_ms)
        if decided.head != block[0]:
            return "its events do not follow from its requests"
        self._last = block, decided
        return decided

    def _decide(self, requests: Sequence[Request], at_ms: int) -> Decided:
        backend = self._backend
        return decide_block(self._chain, backend.writer.state, backend.writer.repeats, backend.marks, requests, at_ms)

    def _own_request(self, block: Sequence[bytes]) -> Request | None:
        requests = (self._next_request(transaction) for transaction in block[1:])
        return next((one for one in requests if one is not None and one.member == self._backend.member), None)

    def _next_request(self, transaction: bytes) -> Request | None:
        request = open_request(transaction, self._chain)
        return request if request is not None and self._ahead(request) == 0 else None

    def _ahead(self, request: Request) -> int:
        """How many requests of its member must commit before this one; negative if its number is used."""
        return request.number - self._backend.marks.members[request.member].number - 1
