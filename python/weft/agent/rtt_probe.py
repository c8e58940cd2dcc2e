"""Measures the round-trip times to the peers, one at a time, and logs a warning for slow ones."""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Final

from weft.agent.memory_server import Memory
from weft.agent.rtt_schedule import PeerAddress, Peers
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.api.heartbeat import HANDSHAKE_FAILED
from weft.model.constants import ERROR_LENGTH_MAX
from weft.model.errors import RefusedByPeer, WeftError
from weft.model.ids import NodeId
from weft.runtime.waiting import wait_for_first

_SYSTEM_ERROR: Final = re.compile(r"cannot be reached: (.+?)(?: \(os error|;|$)")


class RttProbe:
    """Measures the peers of one incarnation of a node when they are due."""

    def __init__(
        self,
        memory: Memory,
        *,
        own_id: str,
        clock: AsyncClock,
        status_log: StatusLog,
        on_news: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_news` is called when a peer is reached for the first time, and when it is not reached any more."""
        self._on_news = on_news
        self.peers = Peers(own_id)
        self._memory = memory
        self._clock = clock
        self._status_log = status_log
        self._learned = asyncio.Event()

    def learn(self, addresses: Sequence[tuple[str, str, int]]) -> None:
        """Set the current peers: (node id, host, port)."""
        listed = [
            PeerAddress(node_id=NodeId(node_id), transport="tcp", host=host, port=port)
            for node_id, host, port in addresses
        ]
        if self.peers.learn(listed):
            self._learned.set()

    async def run(self) -> None:
        """Measure peers until cancelled."""
        while True:
            peer = self.peers.next_due(self._clock.now_s())
            if peer is None:
                await self._until_due()
                continue
            try:
                distance = await self._memory.measure(peer.host, peer.port, self.peers.timeout_ms(peer.node_id))
            except WeftError as error:
                # Not logged: the coordinator learns it, and tells the people who look at the cluster.
                is_news = not self.peers.is_unreachable(peer.node_id)
                self.peers.missed(peer, self._clock.now_s(), _reason(error))
                if is_news:
                    self._on_news()
                continue
            is_first = not self.peers.is_reached(peer.node_id)
            warning = self.peers.measured(peer, distance.rtt_us, distance.tier, self._clock.now_s())
            if is_first:
                self._on_news()
            if warning is not None:
                self._status_log.remark(warning)

    async def _until_due(self) -> None:
        self._learned.clear()
        await wait_for_first(self._clock.sleep(self.peers.wait_s(self._clock.now_s())), self._learned.wait())


def _reason(error: WeftError) -> str:
    """Why a peer could not be reached, in a few words where the system gave an error."""
    if isinstance(error, RefusedByPeer):
        return f"{HANDSHAKE_FAILED}{error}"[:ERROR_LENGTH_MAX]
    found = _SYSTEM_ERROR.search(str(error))
    return (found[1].lower() if found else str(error))[:ERROR_LENGTH_MAX]
