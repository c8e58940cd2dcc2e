"""Fills a region under a temporary name, and gives it its real name when it is complete.

See `ledger/core/shared_value.py`.
"""

import re
import secrets
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from typing import Any, Final, Literal

import numpy as np

from weft.api.regions import RegionInfo
from weft.client.arrays.assigned_value import broadcast_value
from weft.client.arrays.attributes import change_attributes
from weft.client.arrays.copying import progress, write_selection
from weft.client.arrays.indexing import select
from weft.client.arrays.keep_alive import DelayedKeepAlive, KeepAlive
from weft.client.arrays.opening import create_region, describe_array
from weft.client.connection.session import Session
from weft.client.formats.blocks import BlockSource, prefetched
from weft.client.regions.array_link import ArrayLink
from weft.client.regions.deletion import fence_deleted, needs_fence
from weft.client.regions.holder_lock import HolderLock, region_key
from weft.client.regions.region import Region
from weft.client.regions.undetached_attachments import RELEASE_TIMEOUT_S
from weft.model.array import ArrayDescription
from weft.model.errors import CapacityExceeded, QuotaExceeded, RegionExists, RegionInUse, RegionNotFound, WeftError
from weft.model.ids import parse_region_name
from weft.model.region import Replicas

Replaces = Literal["nothing", "value", "array or value"]

SMALL_BYTES_MAX: Final = 1 << 20
"""A region of this size is transferred in one request, which is over long before a lease would need a renewal."""
_STAGED_NAME: Final = re.compile(r"shared/[^/]*-[0-9a-f]{16}")


def is_unpublished(info: RegionInfo) -> bool:
    """Whether a region is still being filled, or was replaced and waits for its last reader."""
    return info.alias is None and info.temporary and _STAGED_NAME.fullmatch(info.name) is not None


def check_name(session: Session, name: str, replaces: Replaces) -> RegionInfo | None:
    """Refuse a name that cannot be published, before anything is copied. Returns the region that has it."""
    try:
        found = session.ask(session.coordinator.region(parse_region_name(name)))
    except RegionNotFound:
        return None
    is_value = found.alias == name and found.array is not None and found.array.descr is None
    if found.state == "deleting":
        return None
    if replaces == "value" and not is_value:
        message = f"{name!r} is a region or an array, not a shared value; delete it, or choose another name"
    elif found.array is None:
        message = f"{name!r} is a region without a dtype and a shape; delete it, or choose another name"
    elif replaces == "nothing":
        message = f"{name!r} already exists; pass replace=True, or choose another name"
    else:
        return found
    raise RegionExists(message, region=name, state=found.state)


@contextmanager
def staged(
    session: Session, name: str, size_bytes: int, description: ArrayDescription, replicas: Replicas, replaces: Replaces
) -> Iterator[ArrayLink]:
    """A region that is sealed and published as `name` if the block succeeds.

    Until then it is temporary, so it is deleted if the block fails or this process dies.
    """
    unique = f"shared/{name.rpartition('/')[2][:96]}-{secrets.token_hex(8)}"
    lock, is_value = HolderLock(region_key(unique)), description.descr is None
    is_small = is_value and size_bytes <= SMALL_BYTES_MAX
    keep_alive: KeepAlive | DelayedKeepAlive | None = None
    try:
        _, link = create_region(session, unique, size_bytes, description, replicas, temporary=True, brief=is_small)
        if not is_value:
            # Others can open an array, and the end of their attachment would delete one that has no other.
            keep_alive = KeepAlive(session, unique)
            lock.release()
        elif not is_small:
            keep_alive = DelayedKeepAlive(session, unique)
    except CapacityExceeded, QuotaExceeded:
        lock.release()
        raise
    except BaseException:
        lock.abandon()
        raise
    try:
        with nullcontext() if keep_alive is None else closing(keep_alive):
            yield link
            # Only an alias can be moved atomically.
            old = check_name(session, name, replaces) if replaces == "array or value" else None
            if old is not None and old.alias is None:
                Region(session, old).delete()
            session.ask(session.coordinator.publish(unique, name, keeps_existing=replaces == "nothing"))
    except BaseException:
        if is_value:
            _discard(session, unique, lock)
        raise
    finally:
        lock.release()
    if old is not None and old.alias is not None and needs_fence(old) and _is_deleted(session, old):
        fence_deleted(session, old)


def _discard(session: Session, name: str, lock: HolderLock) -> None:
    """Delete a staged value, or else leave that to whoever finds the `lock` of its name abandoned."""
    try:
        # A request that has timed out may have published it.
        session.ask(session.coordinator.delete_staged(name, RELEASE_TIMEOUT_S))
    except RegionNotFound, RegionInUse:
        pass
    except WeftError:
        lock.abandon()


def _is_deleted(session: Session, replaced: RegionInfo) -> bool:
    """One that programs have mapped stays until they detach it."""
    try:
        return session.ask(session.coordinator.region(replaced.name)).state == "deleting"
    except RegionNotFound:
        return True


def store_array(
    session: Session,
    name: str,
    source: BlockSource,
    dtype: np.dtype[Any],
    attributes: Mapping[str, str],
    replicas: Replicas,
    replaces: Replaces,
) -> None:
    """Create a writable array with the elements of `source`, cast to `dtype`, and attributes as JSON texts."""
    description, size_bytes = describe_array(dtype, source.shape)
    with staged(session, name, size_bytes, description, replicas, replaces) as link:
        change_attributes(session, link.key, attributes)
        header = description.header()
        link.write((0, [], len(header)), 0, memoryview(header))
        fill(link, name, [(source, dtype, len(header))])
    session.ask(session.coordinator.unseal(link.key.name))


def fill(link: ArrayLink, name: str, targets: Sequence[tuple[BlockSource, np.dtype[Any], int]]) -> None:
    """Write each source as a C-ordered array of a dtype that begins at an offset. Reading overlaps with writing."""
    read, done_bytes = ((target, block) for target in targets for block in target[0].blocks()), 0
    with (
        progress(f"loading {name}", sum(source.nbytes for source, _, _ in targets)) as advance,
        closing(prefetched(read)) as blocks,
    ):
        for (source, dtype, first_byte), (index, block) in blocks:
            selection = select((*index, ...), source.shape, dtype.itemsize, first_byte)
            write_selection(link, selection, broadcast_value(block, dtype, selection), dtype)
            advance(done_bytes := done_bytes + block.nbytes)
