"""Quotas: the commands that set and remove them, and the check of a request for more memory.

`docs/internals/decisions/0054-quotas-are-decided-in-the-log.md` has the reasons.
"""

import re
import shlex
from collections import Counter
from typing import Final

from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.memory_use import held_bytes, use_of
from weft.ledger.core.replica_count import default_replicas
from weft.ledger.core.state import Draft, View
from weft.model.actor import user_of
from weft.model.commands import RemoveQuota, SetQuota
from weft.model.errors import InvalidField, QuotaExceeded, QuotaNotFound
from weft.model.events import Event, QuotaRemoved, QuotaSet
from weft.model.item_names import item_name
from weft.model.quota import EVERY_USER, QUOTAS_MAX
from weft.model.region import Region
from weft.model.sizes import format_size, format_sizes
from weft.model.stripes import STRIPE_BYTES

_ITEMS_MAX: Final = 3
_VERSION_OF_VALUE: Final = re.compile(r"shared/(.+)-[0-9a-f]{16}")


def decide_set_quota(view: View, command: SetQuota, _context: DecisionContext) -> tuple[Event, ...]:
    """Set a quota, even below the use. Setting it again changes nothing."""
    existing_cluster(view)
    if view.quotas.get(command.user) == command.size_bytes:
        return ()
    if command.user not in view.quotas and len(view.quotas) >= QUOTAS_MAX:
        raise InvalidField(
            f"a cluster can have at most {QUOTAS_MAX} quotas; remove one, or use the default", field="user"
        )
    return (QuotaSet(user=command.user, size_bytes=command.size_bytes),)


def decide_remove_quota(view: View, command: RemoveQuota, _context: DecisionContext) -> tuple[Event, ...]:
    """Remove a quota. Raises `QuotaNotFound`."""
    existing_cluster(view)
    if command.user not in view.quotas:
        cause = "there is no default quota" if command.user == EVERY_USER else f"{command.user} has no own quota"
        raise QuotaNotFound(f"{cause}; `weft quota list` shows the quotas", user=command.user)
    return (QuotaRemoved(user=command.user),)


def apply_quota_set(draft: Draft, event: QuotaSet) -> None:
    draft.quotas.put(event.user, event.size_bytes)


def apply_quota_removed(draft: Draft, event: QuotaRemoved) -> None:
    draft.quotas.remove(event.user)


def quota_of(view: View, user: str) -> int | None:
    """A user's own quota, or else the default. Requests without a user share one default quota."""
    own = view.quotas.get(user)
    return view.quotas.get(EVERY_USER) if own is None else own


def check_quota(view: View, owner: str | None, size_bytes: int, replicas: int | None) -> int | None:
    """Raise `QuotaExceeded` unless an actor may have so much more, with these replicas or the default number.

    Returns the further size that would fit after that; None without a quota.
    """
    user = user_of(owner)
    if (quota_bytes := quota_of(view, user)) is None:
        return None
    replicas = replicas or default_replicas(view)
    free_bytes = max(0, quota_bytes - held_bytes(view, user)) // replicas
    if size_bytes > free_bytes:
        raise _refusal(view, user, quota_bytes, size_bytes, replicas, free_bytes)
    return free_bytes - size_bytes


def _refusal(view: View, user: str, quota_bytes: int, size_bytes: int, replicas: int, free_bytes: int) -> QuotaExceeded:
    used_bytes, items = held_bytes(view, user), _largest_items(view, user)
    quota, used = format_sizes(quota_bytes, used_bytes)
    whose = (
        f"{user} has a quota of {quota} and holds"
        if user
        else f"requests without a user share a quota of {quota} and hold"
    )
    message = f"{whose} {used}, so {format_size(size_bytes * replicas)} more do not fit"
    if replicas > 1:
        message += f" ({replicas} replicas of {format_size(size_bytes)})"
    if used_bytes > quota_bytes:
        message += ". The quota was lowered, or data got its second replica when a machine joined"
    raising = f"raise the quota with `weft quota set {shlex.quote(user) if user else '--default'} SIZE`"
    if items:
        largest = ", ".join(f"{name} ({format_size(item_bytes)})" for name, item_bytes in items)
        message += (
            f". The largest items: {largest}. Delete some with `weft region delete NAME`, end a job, or {raising}"
        )
    else:
        message += f"; ask for less, or {raising}"
    return QuotaExceeded(
        message,
        user=user or None,
        quota_bytes=quota_bytes,
        held_bytes=used_bytes,
        wanted_bytes=size_bytes,
        free_bytes=free_bytes // STRIPE_BYTES * STRIPE_BYTES,
    )


def _largest_items(view: View, user: str) -> list[tuple[str, int]]:
    """Only a refusal looks at every region."""
    sizes, replicas = Counter[str](), default_replicas(view)
    for region in view.regions.values():
        if user_of(region.created_by) == user and (size_bytes := use_of(region).total_bytes(replicas)):
            sizes[_item_name(region)] += size_bytes
    return sorted(sizes.items(), key=lambda item: (-item[1], item[0]))[:_ITEMS_MAX]


def _item_name(region: Region) -> str:
    if region.temporary and (version := _VERSION_OF_VALUE.fullmatch(region.name)):
        return f"a version of {version[1]} that is being written or still read"
    return item_name(region)
