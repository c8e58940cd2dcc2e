"""Assembles a member around its writer, and answers the chain's routes. It takes the place of `LeaderElection`."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from weft.api.chain import ChainStatus, ComplaintBody, MemberState, complaint_message
from weft.coordinator.chain.agreed_clock import AgreedClock
from weft.coordinator.chain.application import ChainApplication
from weft.coordinator.chain.backend import ChainBackend, ChainPorts
from weft.coordinator.chain.standing import judge_members
from weft.coordinator.chain.writer_watch import WriterWatch
from weft.model.signing_keys import Domain, verify
from weft.runtime.telemetry import Log, Metrics

_SURVEY_S: Final = 2.0
"""How often the writer asks all members, for the overview and the metrics."""
_FOLLOWER_SURVEY_MS: Final = 60_000
"""A follower needs only their clocks."""


class Member:
    """Runs CometBFT and the polls."""

    def __init__(
        self,
        ports: ChainPorts,
        backend: ChainBackend,
        clock: AgreedClock,
        log: Log,
        metrics: Metrics,
        *,
        token: Callable[[], str],
        on_begun: Callable[[], None],
        on_followed: Callable[[], None],
        lease_ms: int,
    ) -> None:
        """`on_begun` is called when this member has become the writer, `on_followed` periodically while it follows."""
        self.application = ChainApplication(
            ports.chain, backend, ports.cached.journal, ports.cache, clock.own, log, metrics
        )
        self.watch = WriterWatch(ports, backend, self.application.suspects, clock.own, token, lease_ms)
        self.backend = backend
        self._ports, self._clock, self._log = ports, clock, log
        self._status: ChainStatus | None = None
        self._on_begun, self._on_followed = on_begun, on_followed
        self._was_writer = False
        self._cometbft: asyncio.Task[None] | None = None
        backend.on_block, backend.await_writer = self._on_block, self._await_writer
        backend.writer.lease_with(self.watch.lease_holds)
        metrics.gauge("weft_term", "The latest term that this coordinator has seen in the log.", self._term)
        metrics.gauge("weft_reigns", "Whether this coordinator is the writer.", lambda: float(backend.writer.is_leader))

    @property
    def sees_writer(self) -> bool:
        """Whether the writer responds."""
        return self.watch.sees_writer

    @property
    def status(self) -> ChainStatus | None:
        """The members as the writer has last seen them; None on a follower."""
        return self._status if self.backend.writer.is_leader else None

    async def start(self) -> None:
        """The cache is loaded already, and CometBFT starts only when everything listens to the writer."""
        self._log.info("member of a chain", chain=self._ports.chain.chain_id, height=self.backend.height)

    async def run(self) -> None:
        """Poll until cancelled. CometBFT runs on until `leave`. Raises if it fails."""
        self._on_followed()
        self._cometbft = asyncio.create_task(self._ports.cometbft.run(self.application), name="cometbft")
        async with asyncio.TaskGroup() as group:
            survey = group.create_task(self._survey(), name="survey of the members")
            while not self._cometbft.done():
                if not self.backend.writer.is_leader:
                    self._on_followed()
                await self.watch.check()
            survey.cancel()
        self._cometbft.result()

    async def leave(self) -> None:
        """Stop CometBFT, after the writer's last request."""
        if self._cometbft is not None:
            self._cometbft.cancel()
            await asyncio.wait({self._cometbft})
        await self.watch.close()

    def find_trouble(self) -> str | None:
        """Why this writer cannot write; None if it can, and for a follower."""
        chain, backend = self._ports.chain, self.backend
        is_cut_off = self._ports.cometbft.peer_count == 0 and backend.is_waiting
        if backend.writer.is_leader and (self.watch.is_stuck or is_cut_off or not backend.writer.holds_lease):
            return f"writes fail because fewer than {chain.quorum} of the chain's {len(chain.members)} members work"
        return None

    def order_complaint(self, order: ComplaintBody) -> MemberState:
        """Complain of the writer, as an operator of this machine has ordered. Raises `BadSignature`."""
        message = complaint_message(self._ports.chain.chain_id, order.term)
        verify(self._ports.key.public, Domain.MACHINE, message, bytes.fromhex(order.signature))
        self.watch.order_complaint(order.term)
        return self.watch.state()

    async def describe(self) -> ChainStatus:
        """Ask all members for their state now."""
        own, began_ms = self.watch.state(), self._clock.monotonic_ms()

        async def ask(index: int) -> MemberState | None:
            if index == own.member:
                return own
            state = await self.watch.ask(index, own.height)
            return state and replace(state, now_ms=state.now_ms - (self._clock.monotonic_ms() - began_ms))

        states = await asyncio.gather(*map(ask, range(len(self._ports.chain.members))))
        status = judge_members(self._ports.chain, self.backend.marks, states, own, int(self._term()))
        if sum(state is not None for state in states) >= self._ports.chain.quorum:
            self._clock.agree(own.now_ms - (status.members[own.member].clock_ahead_ms or 0), began_ms)
        self._status = status if self.backend.writer.is_leader else None
        return status

    async def _survey(self) -> None:
        due_ms = 0
        while True:
            if self.backend.writer.is_leader or not self._clock.is_confirmed or self._clock.monotonic_ms() >= due_ms:
                await self.describe()
                due_ms = self._clock.monotonic_ms() + _FOLLOWER_SURVEY_MS
            await asyncio.sleep(_SURVEY_S)

    def _on_block(self) -> None:
        self.watch.on_block()
        was_writer, self._was_writer = self._was_writer, self.backend.writer.is_leader
        if self._was_writer and not was_writer:
            self._log.info("term begun", term=self.backend.writer.term)
            self._on_begun()
        elif was_writer and not self._was_writer:
            self._status = None
            self._on_followed()

    async def _await_writer(self) -> None:
        if self.watch.sees_writer:
            await self.watch.poll_writer()

    def _term(self) -> float:
        ledger = self.backend.writer.state.ledger
        return 0.0 if ledger is None else float(ledger.term)
