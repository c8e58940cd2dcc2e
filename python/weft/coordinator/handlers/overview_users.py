"""The overview's rows for memory by user."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from weft.api.caches import CacheSummary
from weft.api.overview import UserOverview
from weft.ledger.core.memory_use import use_of
from weft.ledger.core.quota import quota_of
from weft.ledger.core.replica_count import default_replicas
from weft.ledger.core.state import State
from weft.model.actor import user_of
from weft.model.cache import CacheName
from weft.model.quota import EVERY_USER

_USERS_MAX: Final = 100
_HOSTS_MAX: Final = 4


class UserRows:
    """Sums the regions again only when the log has advanced."""

    def __init__(self) -> None:
        self._position = -1
        self._rows: dict[str, UserOverview] = {}

    def describe(self, state: State, caches: Iterable[CacheSummary] = ()) -> list[UserOverview]:
        """The users with the most memory first."""
        if self._position != state.marks.position:
            self._position, self._rows = state.marks.position, _sum_by_user(state)
        cached = Counter[str]()
        for cache in caches:
            if cache.counts.used_bytes and (record := state.caches.get(CacheName(cache.name))) is not None:
                cached[user_of(record.created_by)] += cache.counts.used_bytes
        rows = self._rows | {
            user: replace(self._rows.get(user) or _row(state, user, Counter(), 0), cache_bytes=size_bytes)
            for user, size_bytes in cached.items()
        }
        return sorted(rows.values(), key=lambda row: (-row.held_bytes, -row.cache_bytes, row.user or ""))[:_USERS_MAX]


def _sum_by_user(state: State) -> dict[str, UserOverview]:
    counts, bytes_by_host = Counter[str](), defaultdict[str, Counter[str]](Counter)
    replicas = default_replicas(state)
    for region in state.regions.values():
        if size_bytes := use_of(region).total_bytes(replicas):
            user, _, host = (region.created_by or "").rpartition("@")
            counts[user] += 1
            bytes_by_host[user][host] += size_bytes
    users = {*counts, *state.quotas.keys()} - {EVERY_USER}
    return {user: _row(state, user, bytes_by_host[user], counts[user]) for user in users}


def _row(state: State, user: str, bytes_by_host: Counter[str], regions: int) -> UserOverview:
    return UserOverview(
        user=user or None,
        hosts=[host for host, _ in bytes_by_host.most_common(_HOSTS_MAX) if host],
        regions=regions,
        held_bytes=bytes_by_host.total(),
        quota_bytes=quota_of(state, user),
    )
