"""Chooses the engine pools that the next heartbeat describes, if there are too many for one heartbeat.

If all descriptions fit, every heartbeat has all of them. Otherwise it names all pools and describes as many as fit:
first the changed ones, in the order in which they changed, then those whose last description is oldest. While changed
ones wait, the next heartbeat is sent at once.

What if a heartbeat is lost? Then its descriptions are still waiting. What if the coordinator has forgotten them, as
after a restart? Its reply says so, and all are described again. A description that is too large for any heartbeat is
left out, and one log line names it.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from weft.api.engine_nodes import PoolBody
from weft.api.heartbeat import ReplicaKeyBody
from weft.model.constants import KIB
from weft.model.engine_pool import DEFAULT_REPLICA_ID, ReplicaKey

BEAT_POOLS_BYTES_MAX: Final = 512 * KIB
"""For descriptions of engine pools in one heartbeat: half a body, and several times the largest handoff file."""


class PoolReport(NamedTuple):
    """What one heartbeat reports about pools. `seats` names all pools; it is None if `pools` describes all of them."""

    pools: list[PoolBody]
    seats: list[ReplicaKeyBody] | None = None


class PoolReporter:
    """Remembers which descriptions of one machine's pools the coordinator has."""

    def __init__(self, remark: Callable[[str], None], bytes_max: int = BEAT_POOLS_BYTES_MAX) -> None:
        self._remark = remark
        self._bytes_max = bytes_max
        self._acknowledged: dict[ReplicaKey, PoolBody] = {}
        """The descriptions that the coordinator has, the oldest first."""
        self._waiting: dict[ReplicaKey, PoolBody] = {}
        """The descriptions that it does not have yet, the longest waiting first."""
        self._refused: frozenset[ReplicaKey] = frozenset()
        self._last_report = PoolReport([])

    @property
    def is_behind(self) -> bool:
        """Whether pools are still waiting that the last report did not describe."""
        described = {_replica_key(pool) for pool in self._last_report.pools}
        return self._last_report.seats is not None and any(
            replica_key not in described for replica_key in self._waiting
        )

    def choose(self, pools: Sequence[PoolBody]) -> PoolReport:
        """The report for the next heartbeat, given the current pools."""
        sizes = {_replica_key(pool): len(msgspec.json.encode(pool)) + 1 for pool in pools}
        self._refuse({replica_key: size for replica_key, size in sizes.items() if size > self._bytes_max})
        present = {replica_key: pool for pool in pools if (replica_key := _replica_key(pool)) not in self._refused}
        if sum(sizes[replica_key] for replica_key in present) <= self._bytes_max:
            self._acknowledged, self._waiting = {}, {}
            self._last_report = PoolReport(list(present.values()))
            return self._last_report
        self._acknowledged = {
            replica_key: pool for replica_key, pool in self._acknowledged.items() if present.get(replica_key) == pool
        }
        # A pool that has changed again keeps its place in the queue.
        untold = {replica_key: pool for replica_key, pool in present.items() if replica_key not in self._acknowledged}
        self._waiting = {
            replica_key: untold[replica_key] for replica_key in self._waiting if replica_key in untold
        } | untold
        chosen, left_bytes = [], self._bytes_max
        for replica_key, pool in (self._waiting | self._acknowledged).items():
            left_bytes -= sizes[replica_key]
            if left_bytes < 0:
                break
            chosen.append(pool)
        self._last_report = PoolReport(
            chosen, [ReplicaKeyBody(pool_id=pool_id, replica_id=replica_id) for pool_id, replica_id in present]
        )
        return self._last_report

    def heard(self, pool_report: PoolReport, *, lacks_pools: bool) -> None:
        """Note that a heartbeat with this report was answered. `lacks_pools`: some descriptions are missing there."""
        if pool_report.seats is None:
            return
        for pool in pool_report.pools:
            replica_key = _replica_key(pool)
            if self._waiting.get(replica_key) == pool:
                del self._waiting[replica_key]
            self._acknowledged.pop(replica_key, None)
            self._acknowledged[replica_key] = pool
        if lacks_pools and not self._waiting:
            # The coordinator has only the descriptions of this report, and has forgotten the earlier ones.
            described = {_replica_key(pool) for pool in pool_report.pools}
            self._waiting = {
                replica_key: pool for replica_key, pool in self._acknowledged.items() if replica_key not in described
            }
            self._acknowledged = {
                replica_key: pool for replica_key, pool in self._acknowledged.items() if replica_key in described
            }

    def _refuse(self, sizes: dict[ReplicaKey, int]) -> None:
        for pool_id, replica_id in sorted(set(sizes) - self._refused):
            self._remark(
                f"replica {replica_id} of pool {pool_id} cannot be reported, so it gets no work: its description has "
                f"{sizes[pool_id, replica_id]} bytes, and the heartbeat limit is {self._bytes_max}; shorten its "
                "handoff file"
            )
        self._refused = frozenset(sizes)


def _replica_key(pool: PoolBody) -> ReplicaKey:
    return pool.pool_id, pool.replica_id or DEFAULT_REPLICA_ID
