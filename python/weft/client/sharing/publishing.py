"""Writes a value to a region of its own and publishes it, or opens a published one."""

from collections.abc import Callable
from functools import cache
from typing import Any, Final

import numpy as np

from weft.client.arrays.copying import progress
from weft.client.arrays.local_view import local_copy, paged_view, preferred_copy, small_copy
from weft.client.arrays.staging import SMALL_BYTES_MAX, check_name, staged
from weft.client.connection.session import Session
from weft.client.regions.array_link import ArrayLink
from weft.client.regions.region import Region
from weft.client.sharing.stored_form import Bytes, Packer, Write
from weft.client.sharing.values import node_of, root_of, stored_value, value_of
from weft.model.array import LABEL_LENGTH_MAX, ArrayDescription
from weft.model.errors import BadArgument, RegionNotFound, RegionNotReady
from weft.model.region import Replicas

_GATHERED_BYTES_MAX: Final = 1 << 20
"""Smaller pieces are written together."""
_WRITTEN_BYTES_MAX: Final = 64 << 20
_OPENINGS_MAX: Final = 100
"""How often a reader tries, if the value is replaced and deleted between finding and attaching it."""
_BYTE: Final = np.dtype(np.uint8)


def publish(session: Session, name: str, value: Any, replicas: Replicas, *, allow_pickle: bool) -> None:
    """See `Cluster.share`."""
    check_name(session, name, "value")
    packer = Packer(node_of, allow_pickle=allow_pickle)
    size_bytes, produce = packer.finish(root_of(value, packer))
    with staged(session, name, size_bytes, _described(value), replicas, "value") as link:
        write_stored(link, f"sharing {name}", size_bytes, produce)


def open_shared(session: Session, name: str, local: int | str | None, *, copy: bool, allow_pickle: bool) -> Any:
    """See `Cluster.shared`."""
    for attempt in range(_OPENINGS_MAX):
        region = find_shared(session, name)
        try:
            own: Bytes | None
            if region.size_bytes <= SMALL_BYTES_MAX:
                own = small_copy(session, region)
            elif copy:
                own = local_copy(session, region, region.size_bytes, None, "leave out copy=True to page it in")
            else:
                own = preferred_copy(session, region, region.size_bytes, local)
            if own is not None:
                content = own.view()
                content.flags.writeable = copy
            else:
                content = paged_view(session, region, "read", _BYTE, (region.size_bytes,), local)
            break
        except RegionNotFound, RegionNotReady:
            if attempt + 1 == _OPENINGS_MAX or find_shared(session, name).name == region.name:
                raise

    @cache
    def writable() -> Bytes:
        if own is not None:
            return own
        return paged_view(session, region, "private", _BYTE, (region.size_bytes,), local)

    return stored_value(content, writable, value_of, allow_pickle=allow_pickle)


def find_shared(session: Session, name: str) -> Region:
    """The region of a shared value. Raises RegionNotFound, and BadArgument for another kind of region."""
    try:
        info = session.ask(session.coordinator.region(name))
    except RegionNotFound:
        raise RegionNotFound(
            f"no value is shared as {name!r}; publish one with share({name!r}, value)", region=name
        ) from None
    if info.array is None or info.array.descr is not None:
        opener = "region" if info.array is None else "array"
        raise BadArgument(f"{name!r} is not a shared value; open it with {opener}({name!r})")
    return Region(session, info)


def _described(value: Any) -> ArrayDescription:
    library, kind = type(value).__module__.partition(".")[0], type(value).__name__
    has_shape = library in ("numpy", "pandas", "polars", "pyarrow", "torch")
    label = str(value.dtype) if isinstance(value, np.ndarray) else f"{library}.{kind}" if has_shape else kind
    shape = tuple(getattr(value, "shape", ())) if has_shape else ()
    return ArrayDescription(label=ascii(label)[1:-1][:LABEL_LENGTH_MAX], shape=shape)


def write_stored(link: ArrayLink, activity: str, size_bytes: int, produce: Callable[[Write], None]) -> None:
    """Write the pieces of a stored form in order. `activity` labels the progress bar."""
    gathered, written_bytes = bytearray(), 0

    def send(data: memoryview) -> None:
        nonlocal written_bytes
        for start in range(0, len(data), _WRITTEN_BYTES_MAX):
            piece = data[start : start + _WRITTEN_BYTES_MAX]
            link.write((0, [], size_bytes), written_bytes, piece)
            written_bytes += len(piece)
            advance(written_bytes)

    def write(data: Bytes) -> None:
        nonlocal gathered
        if len(gathered) + len(data) > _GATHERED_BYTES_MAX:
            send(memoryview(gathered))
            gathered = bytearray()
        if len(data) > _GATHERED_BYTES_MAX:
            send(data.data)
        else:
            gathered += data.data

    with progress(activity, size_bytes) as advance:
        produce(write)
        send(memoryview(gathered))
    if written_bytes != size_bytes:
        raise BadArgument(f"the value changed its size while {activity}; share it again")
