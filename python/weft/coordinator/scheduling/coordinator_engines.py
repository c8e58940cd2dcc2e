"""The engines that are registered on any coordinator's machine, so that a failover loses none. Home profile only.

Only that coordinator checks their health. While it is silent they count as unresponsive, so a placement fails instead
of going to the default pool.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from weft.api.coordinators import CoordinatorEngines, EnginesReply
from weft.api.engine_nodes import body_to_pool, pool_to_body
from weft.api.server import Call
from weft.ledger.core.silent_nodes import NODE_SILENT_MS
from weft.model.engine_pool import POOLS_MAX, PoolSnapshot, ReplicaKey
from weft.runtime.interfaces import Clock

_CHECK_S: Final = 1.0


class SharedEngines:
    """Merges the engines of this coordinator, at `address`, with those of the `known` others, and passes them on."""

    def __init__(
        self,
        address: str,
        known: Callable[[], Collection[str]],
        store: Callable[[list[PoolSnapshot]], None],
        clock: Clock,
    ) -> None:
        self._address, self._known, self._store, self._clock = address, known, store, clock
        self._own: list[PoolSnapshot] = []
        self._others: dict[str, tuple[list[PoolSnapshot], int]] = {}
        self._stored: list[PoolSnapshot] = []

    def take_own(self, pools: list[PoolSnapshot]) -> None:
        """Take the engines of this machine."""
        self._own = pools
        self._merge(is_report=True)

    def own(self) -> CoordinatorEngines:
        """What a follower reports."""
        return CoordinatorEngines(address=self._address, pools=list(map(pool_to_body, self._own[:POOLS_MAX])))

    def adopt(self, reply: EnginesReply) -> None:
        """Keep the writer's list. An engine in it counts as unresponsive until its own coordinator reports it here."""
        self._others = {
            address: (list(map(body_to_pool, pools)), self._clock.monotonic_ms() - NODE_SILENT_MS)
            for address, pools in reply.engines.items()
            if address != self._address
        }
        self._merge()

    async def report_coordinator_engines(self, call: Call) -> EnginesReply:
        """POST /coordinators/engines."""
        body: CoordinatorEngines = call.body
        if body.address != self._address and body.address in self._known():
            self._others[body.address] = list(map(body_to_pool, body.pools)), self._clock.monotonic_ms()
        self._merge(is_report=bool(body.pools))
        engines = {address: list(map(pool_to_body, pools)) for address, (pools, _) in self._others.items()}
        return EnginesReply(engines=engines | {self._address: self.own().pools})

    async def watch(self) -> None:
        """Notice silent coordinators, until cancelled."""
        while True:
            await asyncio.sleep(_CHECK_S)
            if self._others:
                self._merge()

    def _merge(self, *, is_report: bool = False) -> None:
        """Of several engines with the same ids, a ready one is preferred, and then this machine's."""
        known, oldest_ms = self._known(), self._clock.monotonic_ms() - NODE_SILENT_MS
        self._others = {address: report for address, report in self._others.items() if address in known}
        merged: dict[ReplicaKey, PoolSnapshot] = {pool.replica_key: pool for pool in self._own}
        for _, (pools, at_ms) in sorted(self._others.items()):
            for reported in pools:
                pool = reported if at_ms > oldest_ms else replace(reported, ready=False)
                if pool.replica_key not in merged or (pool.ready and not merged[pool.replica_key].ready):
                    merged[pool.replica_key] = pool
        if (listed := list(merged.values())) != self._stored or is_report:
            self._stored = listed
            self._store(listed)
