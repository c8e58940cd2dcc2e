"""Caches: their names, sizes and lenders. Clients choose the lender of each block themselves."""

from typing import Final

from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.state import Draft, View
from weft.model.cache import CACHES_MAX, EARLIER_LISTS_MAX, CacheId, CacheName, CacheRecord, LenderList
from weft.model.commands import ClearCache, DefineCache, DeleteCache, SetCacheLenders
from weft.model.digest_encoding import sha3_hex
from weft.model.errors import CacheNotFound, InvalidField
from weft.model.events import CacheDefined, CacheDeleted, Event

_ID_DIGITS: Final = 13
"""52 bits, which every JSON reader represents exactly."""


def existing_cache(view: View, name: CacheName) -> CacheRecord:
    """The cache with this name. Raises `CacheNotFound`."""
    if (found := view.caches.get(name)) is None:
        raise CacheNotFound(f"there is no cache {name!r}; `weft cache list` shows the caches", cache=name)
    return found


def decide_define_cache(view: View, command: DefineCache, context: DecisionContext) -> tuple[Event, ...]:
    """Create a cache, or give an existing one another size. Raises `InvalidField` if there are too many."""
    existing_cluster(view)
    if (found := view.caches.get(command.name)) is not None:
        is_same = command.size_bytes in (None, found.size_bytes)
        return (
            () if is_same else (CacheDefined(name=found.name, cache_id=found.cache_id, size_bytes=command.size_bytes),)
        )
    if len(view.caches) >= CACHES_MAX:
        raise InvalidField(f"a cluster can have at most {CACHES_MAX} caches; delete one first", field="name")
    cache_id = _new_id(view, command.name, context)
    return (
        CacheDefined(name=command.name, cache_id=cache_id, size_bytes=command.size_bytes, created_by=context.actor),
    )


def decide_set_cache_lenders(view: View, command: SetCacheLenders, context: DecisionContext) -> tuple[Event, ...]:
    """Begin a new epoch if the weights have changed. Raises `CacheNotFound`."""
    found = existing_cache(view, command.name)
    if found.lists and found.lists[0].weights == command.weights:
        return ()
    # From the time, so that a log that was restored from a backup does not repeat an epoch.
    epoch = max(context.now_ms, found.lists[0].epoch + 1 if found.lists else 1)
    lenders = LenderList(epoch=epoch, weights=command.weights)
    return (CacheDefined(name=found.name, cache_id=found.cache_id, size_bytes=found.size_bytes, lenders=lenders),)


def decide_clear_cache(view: View, command: ClearCache, context: DecisionContext) -> tuple[Event, ...]:
    """Give a cache a new id. Raises `CacheNotFound`."""
    found = existing_cache(view, command.name)
    return (CacheDefined(name=found.name, cache_id=_new_id(view, found.name, context), size_bytes=found.size_bytes),)


def _new_id(view: View, name: CacheName, context: DecisionContext) -> CacheId:
    # The time is part of it, because a log that was set back to a backup repeats its sequence numbers.
    return CacheId(int(sha3_hex(f"{name} {view.marks.sequence} {context.now_ms}".encode())[:_ID_DIGITS], 16))


def decide_delete_cache(view: View, command: DeleteCache, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Delete a cache. Raises `CacheNotFound`."""
    return (CacheDeleted(name=existing_cache(view, command.name).name),)


def apply_cache_defined(draft: Draft, event: CacheDefined) -> None:
    lists = () if (found := draft.caches.get(event.name)) is None else found.lists
    if event.lenders is not None:
        earlier = [_difference(lists[0], event.lenders), *lists[1:]] if lists else []
        lists = (event.lenders, *earlier[:EARLIER_LISTS_MAX])
    created_by = event.created_by if found is None else found.created_by
    record = CacheRecord(
        name=event.name, cache_id=event.cache_id, size_bytes=event.size_bytes, lists=lists, created_by=created_by
    )
    draft.caches.put(event.name, record)


def _difference(earlier: LenderList, later: LenderList) -> LenderList:
    weights = dict.fromkeys(later.weights, 0) | earlier.weights
    changed = {node_id: weight for node_id, weight in sorted(weights.items()) if weight != later.weights.get(node_id)}
    return LenderList(epoch=earlier.epoch, weights=changed)


def apply_cache_deleted(draft: Draft, event: CacheDeleted) -> None:
    draft.caches.remove(event.name)
