"""Members poll the writer, and complain when it stays unresponsive. Complaints of `f + 1` members replace it.

A writer counts as responsive only if it also has the poller's blocks, and its own requests commit. The polls are its
lease: while enough members have polled lately without a complaint, too few are left to replace it.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from weft.api.chain import ChainPoll, MemberState
from weft.api.client.call import ApiCall, as_request, parse
from weft.api.client.interfaces import AsyncHttp
from weft.coordinator.chain.backend import ChainBackend, ChainPorts
from weft.coordinator.chain.suspects import Suspects
from weft.coordinator.writer.changes import Changes
from weft.model.ids import Term
from weft.runtime.interfaces import Clock

_POLLS_PER_LEASE: Final = 5
_POLL_MS_MAX: Final = 1_000


class WriterWatch:
    """One member's side of the polls. `token` returns the current one for requests to other members."""

    def __init__(
        self,
        ports: ChainPorts,
        backend: ChainBackend,
        suspects: Suspects,
        clock: Clock,
        token: Callable[[], str],
        lease_ms: int,
    ) -> None:
        self._suspects = suspects
        self._ports, self._backend, self._clock, self._token, self._lease_ms = ports, backend, clock, token, lease_ms
        self._poll_ms = min(_POLL_MS_MAX, lease_ms // _POLLS_PER_LEASE)
        self._blocks = Changes(clock)
        self._links: dict[int, AsyncHttp] = {}
        self._term, self._seen_ms = backend.marks.reign, clock.monotonic_ms()
        self._polled_ms: dict[int, int] = {}
        self._ordered: Term | None = None

    @property
    def sees_writer(self) -> bool:
        """Whether the writer has responded within the last lease."""
        return not self._is_vacant() and self._clock.monotonic_ms() - self._seen_ms < self._lease_ms

    @property
    def is_stuck(self) -> bool:
        """Whether a request of this member has not committed for a whole lease."""
        return self._backend.waited_ms >= self._lease_ms

    def lease_holds(self) -> bool:
        """Whether too few members can have complained to replace this writer."""
        oldest_ms = self._clock.monotonic_ms() - (self._lease_ms - self._poll_ms)
        return 1 + sum(at_ms > oldest_ms for at_ms in self._polled_ms.values()) >= self._ports.chain.quorum

    def on_block(self) -> None:
        """Note a committed block."""
        backend = self._backend
        if backend.marks.reign != self._term:
            self._term, self._seen_ms = backend.marks.reign, self._clock.monotonic_ms()
            others = set(range(len(backend.marks.members))) - {backend.member}
            self._polled_ms = dict.fromkeys(others, self._seen_ms)
        if self._is_vacant():
            backend.complain(True)
        self._blocks.notice()

    def order_complaint(self, term: int) -> None:
        """Complain of the writer of this term, however it responds, unless it has been replaced."""
        if term >= self._backend.marks.reign:
            self._ordered = self._backend.marks.reign
            self._backend.complain(True)

    async def check(self) -> None:
        """Poll the writer once, and then wait until the next poll is due."""
        backend, began_ms = self._backend, self._clock.monotonic_ms()
        if not backend.writer.is_leader and not self._is_vacant():
            await self.poll_writer()
        is_gone = not backend.writer.is_leader and not self.sees_writer
        backend.complain(is_gone or self._ordered == backend.marks.reign)
        await asyncio.sleep(max(0, began_ms + self._poll_ms - self._clock.monotonic_ms()) / 1_000)

    async def poll_writer(self) -> None:
        """Return when the writer has this member's blocks, or has failed to respond."""
        marks, height = self._backend.marks, self._backend.height
        if marks.writer is None or marks.writer == self._backend.member:
            return
        state = await self.ask(marks.writer, height)
        if state is not None and state.is_writing and state.height >= height:
            self._seen_ms = self._clock.monotonic_ms()

    async def ask(self, member: int, height: int = 0) -> MemberState | None:
        """The state of another member, which waits a little for `height`; None if it does not respond."""
        backend, chain = self._backend, self._ports.chain
        supports = not backend.complains and self._ports.cometbft.peer_count > 0
        poll = ChainPoll(member=backend.member, height=height, supports=backend.marks.reign if supports else None)
        call = ApiCall(operation="poll_member", reply=MemberState, body=poll, token=self._token())
        if member not in self._links:
            self._links[member] = self._ports.connect(chain.members[member].address)
        try:
            state = parse(call, await self._links[member].send(as_request(call, "poll"), 2 * self._poll_ms / 1_000))
        except Exception:  # A hostile response can make a parser raise anything, such as `RecursionError`.
            return None
        return state if (state.chain_id, state.member) == (chain.chain_id, member) else None

    async def answer(self, poll: ChainPoll) -> MemberState:
        """Answer another member's poll."""
        backend = self._backend
        await self._blocks.until(lambda: backend.height >= poll.height, self._poll_ms)
        if poll.supports == backend.marks.reign and poll.member in self._polled_ms:
            self._polled_ms[poll.member] = self._clock.monotonic_ms()
        return self.state()

    def state(self) -> MemberState:
        """This member's state."""
        return MemberState(
            chain_id=self._ports.chain.chain_id,
            member=self._backend.member,
            height=self._backend.height,
            peer_count=self._ports.cometbft.peer_count,
            is_writing=self._backend.writer.is_writing and not self.is_stuck,
            is_syncing=self._ports.cometbft.is_syncing,
            has_failed_engine=self._ports.cometbft.has_failed,
            now_ms=self._clock.now_ms(),
            mistimed=self._suspects.mistimed,
            lying=self._suspects.lying,
        )

    async def close(self) -> None:
        """Close the connections to the other members."""
        for link in self._links.values():
            await link.close()

    def _is_vacant(self) -> bool:
        """Whether there is no writer yet, or it has resigned, or it is an earlier process of this member."""
        backend, marks = self._backend, self._backend.marks
        if backend.writer.is_leader:
            return False
        return marks.writer in (None, backend.member) or bool(marks.members[marks.writer or 0].complainant)
