"""The memory that each user's regions hold. `memory_uses` has the sums, so that no request has to add them up.

A region counts with the replicas that it should have, and with its lost extents. So a repair or a move adds nothing.
"""

from collections.abc import Iterable

from weft.ledger.core.replica_count import default_replicas
from weft.ledger.core.state import Draft, View
from weft.model.actor import user_of
from weft.model.quota import MemoryUse
from weft.model.region import Region, RegionState

_NO_USE = MemoryUse()


def use_of(region: Region) -> MemoryUse:
    """What a region counts for its creator: nothing once its lenders were told to release it."""
    if region.state in (RegionState.FAILED, RegionState.DELETING):
        return _NO_USE
    if region.has_default_replicas:
        return MemoryUse(default_bytes=region.reserved_bytes)
    return MemoryUse(fixed_bytes=region.reserved_bytes * region.replicas_wanted)


def held_bytes(view: View, user: str) -> int:
    """The figure that a quota limits."""
    return (view.memory_uses.get(user) or _NO_USE).total_bytes(default_replicas(view))


def sum_uses(regions: Iterable[Region]) -> dict[str, MemoryUse]:
    """The rows of `memory_uses` for these regions."""
    uses: dict[str, MemoryUse] = {}
    for region in regions:
        if (use := use_of(region)) != _NO_USE:
            user = user_of(region.created_by)
            uses[user] = uses.get(user, _NO_USE).plus(use)
    return uses


def put_region(draft: Draft, region: Region) -> None:
    """Store a region that is new, or whose `use_of` may have changed."""
    before, user = draft.regions.get(region.region_id), user_of(region.created_by)
    draft.regions.put(region.region_id, region)
    use = (draft.memory_uses.get(user) or _NO_USE).plus(use_of(region))
    if before is not None:
        use = use.plus(use_of(before), -1)
    if use == _NO_USE:
        draft.memory_uses.remove(user)
    else:
        draft.memory_uses.put(user, use)
