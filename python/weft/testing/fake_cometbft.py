"""A stand-in for CometBFT, for simulations. It has no consensus protocol: one task sees all members, and plays a round.

Like the real CometBFT, it rotates the proposer, commits with the votes of more than two thirds, makes no block while
nothing waits, passes a transaction on only once, and lets a member catch up without asking it. tests/conformance
compares the two.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from weft.ledger.cometbft.interface import Application

_ROUND_S: Final = 0.03
_FAILED_ROUND_S: Final = 0.7


class FakeNetwork:
    """The processes of `count` members. `links` says whether two, by number, can talk now; or one, if equal."""

    def __init__(self, count: int, links: Callable[[int, int], bool] = lambda _one, _other: True) -> None:
        self.blocks: list[Sequence[bytes]] = []
        """Every committed block."""
        self.stored = [0] * count
        """How many blocks each member has on its disk."""
        self.links = links
        self.running: dict[int, FakeCometBft] = {}
        self.wake = asyncio.Event()
        self._quorum = count * 2 // 3 + 1
        self._turn = 0

    async def run(self) -> None:
        """Play rounds until cancelled."""
        while True:
            for process in list(self.running.values()):
                process.exchange()
            if not any(process.waiting for process in self.running.values()):
                self.wake.clear()
                await asyncio.wait({waking := asyncio.ensure_future(self.wake.wait())}, timeout=1.0)
                waking.cancel()
            await asyncio.sleep(_ROUND_S)
            if any(process.waiting for process in self.running.values()) and not self._play_round():
                await asyncio.sleep(_FAILED_ROUND_S)

    def _play_round(self) -> bool:
        self._turn = (self._turn + 1) % len(self.stored)
        proposer = self.running.get(self._turn)
        if proposer is None or not proposer.is_ready:
            return False
        voters = [process for process in (proposer, *proposer.peers()) if process.is_ready]
        if len(voters) < self._quorum or not any(process.waiting for process in voters):
            return False
        block = list(proposer.application.propose(list(proposer.waiting)))
        rejecting = [process for process in voters if not process.application.accepts(block)]
        for process in rejecting:
            process.application.blame(self._turn)
        if len(voters) - len(rejecting) < self._quorum:
            return False
        self.blocks.append(block)
        for process in voters:
            process.store(len(self.blocks))
        return True


class FakeCometBft:
    """The `CometBft` of one process."""

    application: Application
    is_syncing = False
    has_failed = False

    def __init__(self, network: FakeNetwork, member: int) -> None:
        self.waiting: dict[bytes, set[FakeCometBft]] = {}
        """The admitted transactions, each with the processes that it was passed to."""
        self._network, self._member = network, member
        self._has_blocks = asyncio.Event()

    @property
    def peer_count(self) -> int:
        """As `CometBft.peer_count`."""
        return len(self.peers())

    @property
    def is_ready(self) -> bool:
        """Whether it can vote on the next block."""
        return self._network.links(self._member, self._member) and self.application.height == len(self._network.blocks)

    async def run(self, application: Application) -> None:
        """As `CometBft.run`."""
        network, self.application = self._network, application
        assert application.resume() <= network.stored[self._member], "the application is never ahead of its CometBFT"
        network.running[self._member] = self
        try:
            while True:
                while application.height < network.stored[self._member]:
                    await application.commit(block := network.blocks[application.height])
                    self.waiting = {
                        one: to for one, to in self.waiting.items() if one not in block and application.keep(one)
                    }
                self._has_blocks.clear()
                network.wake.set()
                await self._has_blocks.wait()
        finally:
            if network.running.get(self._member) is self:
                del network.running[self._member]

    async def broadcast(self, transaction: bytes) -> bool:
        """As `CometBft.broadcast`."""
        if self._network.running.get(self._member) is not self or not self._admit(transaction):
            return False
        self._network.wake.set()
        return True

    def peers(self) -> "list[FakeCometBft]":
        """The other processes that it can talk to."""
        running, links = self._network.running.items(), self._network.links
        return [process for member, process in running if member != self._member and links(self._member, member)]

    def exchange(self) -> None:
        """Pass transactions and blocks on."""
        for peer in self.peers():
            peer.store(self._network.stored[self._member])
            for transaction, told in self.waiting.items():
                if peer not in told:
                    told.add(peer)
                    peer._admit(transaction)

    def store(self, height: int) -> None:
        """Receive the blocks up to a height."""
        if height > self._network.stored[self._member]:
            self._network.stored[self._member] = height
            self._has_blocks.set()

    def _admit(self, transaction: bytes) -> bool:
        if transaction in self.waiting or not self.application.admit(transaction):
            return False
        self.waiting[transaction] = set()
        return True
