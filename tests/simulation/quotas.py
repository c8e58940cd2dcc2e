"""Checks quotas against the regions themselves, without the totals that the coordinator keeps."""

from collections import Counter

from weft.ledger.core.dispatch import apply
from weft.ledger.core.holdings import HELD_STATES
from weft.ledger.core.replica_count import count_machines
from weft.ledger.core.state import Draft, State, View
from weft.model.batch import Batch
from weft.model.events import ExtentsPlaced, RegionPlanned, ReplicasChanged

_ASKED_FOR = (RegionPlanned, ExtentsPlaced, ReplicasChanged)


def count_held(view: View) -> Counter[str]:
    """The memory of each user's regions, with the replicas that they have or are about to get."""
    held, machines = Counter[str](), count_machines(view, view.nodes.values())
    for region in view.regions.values():
        if region.state in HELD_STATES:
            replicas = max(1, machines) if region.has_default_replicas else region.replicas_wanted
            held[(region.created_by or "").rpartition("@")[0]] += region.layout.size_bytes * replicas
    return held


def find_excess(state: State, batch: Batch) -> str | None:
    """Describe an event of the next batch that takes a user beyond the quota of that moment, or further beyond it."""
    if not any(isinstance(entry.event, _ASKED_FOR) for entry in batch.entries):
        return None
    draft = Draft(state)
    for entry in batch.entries:
        before = count_held(draft)
        apply(draft, entry.event)
        for user, size_bytes in count_held(draft).items() if isinstance(entry.event, _ASKED_FOR) else ():
            quota_bytes = draft.quotas.get(user if user in draft.quotas else "*")
            if quota_bytes is not None and size_bytes > max(quota_bytes, before[user]):
                return f"batch {batch.position} gives user {user!r} {size_bytes} bytes, with a quota of {quota_bytes}"
    return None
