"""The overview's rows for memory by user."""

from collections import Counter, defaultdict
from typing import Final

from weft.api.overview import UserOverview
from weft.ledger.core.state import State
from weft.model.region import RegionState

_USERS_MAX: Final = 100
_HOSTS_MAX: Final = 4


class UserRows:
    """Sums the regions again only when the log has advanced."""

    def __init__(self) -> None:
        self._position = -1
        self._rows: list[UserOverview] = []

    def describe(self, state: State) -> list[UserOverview]:
        """The users with the most memory first."""
        if self._position != state.marks.position:
            self._position, self._rows = state.marks.position, _sum_by_user(state)
        return self._rows


def _sum_by_user(state: State) -> list[UserOverview]:
    counts, bytes_by_host = Counter[str](), defaultdict[str, Counter[str]](Counter)
    for region in state.regions.values():
        if region.state is not RegionState.FAILED:
            user, _, host = (region.created_by or "").rpartition("@")
            counts[user] += 1
            bytes_by_host[user][host] += region.reserved_bytes * region.replicas_wanted
    rows = (
        UserOverview(
            user=user or None,
            hosts=[host for host, _ in held.most_common(_HOSTS_MAX) if host],
            regions=counts[user],
            held_bytes=held.total(),
        )
        for user, held in sorted(bytes_by_host.items())
    )
    return sorted(rows, key=lambda row: -row.held_bytes)[:_USERS_MAX]
