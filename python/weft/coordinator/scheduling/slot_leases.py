"""The leases of jobs that hold an engine's slot. They are kept in memory, so a new writer starts without any."""

from collections.abc import Mapping, Set

from weft.model.engine_pool import PoolKey
from weft.model.ids import PlacementId


class SlotLeases:
    """The holders of each engine's slots, and when their leases expire."""

    def __init__(self) -> None:
        self._leases: dict[PlacementId, tuple[PoolKey, int]] = {}
        self._holders: dict[PoolKey, set[PlacementId]] = {}
        self.check_at_ms: int | None = None
        """No lease expires before this time. None if there is nothing to check."""

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, placement_id: object, /) -> bool:
        return placement_id in self._leases

    @property
    def holders(self) -> Mapping[PoolKey, Set[PlacementId]]:
        """The jobs with a lease on each engine that has any."""
        return self._holders

    def hold(self, placement_id: PlacementId, key: PoolKey, until_ms: int) -> None:
        """Start or renew a lease."""
        self._leases[placement_id] = key, until_ms
        self._holders.setdefault(key, set()).add(placement_id)
        self.check_at_ms = until_ms if self.check_at_ms is None else min(self.check_at_ms, until_ms)

    def release(self, placement_id: PlacementId) -> None:
        """Remove a job's lease, if it has one."""
        if placement_id in self._leases:
            key, _ = self._leases.pop(placement_id)
            self._holders[key].remove(placement_id)
            if not self._holders[key]:
                del self._holders[key]

    def expire(self, now_ms: int) -> list[PlacementId]:
        """Remove the expired leases, and return their jobs."""
        if self.check_at_ms is None or now_ms < self.check_at_ms:
            return []
        expired = [placement_id for placement_id, (_, until_ms) in self._leases.items() if until_ms <= now_ms]
        for placement_id in expired:
            self.release(placement_id)
        self.check_at_ms = min((until_ms for _, until_ms in self._leases.values()), default=None)
        return expired
