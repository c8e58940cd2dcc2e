"""Caches: their names and sizes. Clients choose the lender of each block themselves, so nothing is planned here."""

from typing import Final

from weft.core.cluster import existing_cluster
from weft.core.decision_context import DecisionContext
from weft.core.state import Draft, View
from weft.model.cache import CACHES_MAX, CacheId, CacheName, CacheRecord
from weft.model.commands import DefineCache, DeleteCache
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
        raise InvalidField(f"a cluster has at most {CACHES_MAX} caches; delete one first", field="name")
    # The time is part of it, because a log that was set back to a backup repeats its sequence numbers.
    cache_id = int(sha3_hex(f"{command.name} {view.marks.sequence} {context.now_ms}".encode())[:_ID_DIGITS], 16)
    return (CacheDefined(name=command.name, cache_id=CacheId(cache_id), size_bytes=command.size_bytes),)


def decide_delete_cache(view: View, command: DeleteCache, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Delete a cache. Raises `CacheNotFound`."""
    return (CacheDeleted(name=existing_cache(view, command.name).name),)


def apply_cache_defined(draft: Draft, event: CacheDefined) -> None:
    draft.caches.put(event.name, CacheRecord(name=event.name, cache_id=event.cache_id, size_bytes=event.size_bytes))


def apply_cache_deleted(draft: Draft, event: CacheDeleted) -> None:
    draft.caches.remove(event.name)
