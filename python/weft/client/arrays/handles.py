"""Makes the handles that `Cluster.array` and `Cluster.arrays` return."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from weft.api.regions import RegionInfo
from weft.client.arrays.array import Array
from weft.client.arrays.attributes import change_attributes
from weft.client.arrays.keep_alive import KeepAlive
from weft.client.arrays.opening import ShapeLike, create_region, describe_array, find_array, find_or_create_array
from weft.client.arrays.staging import Replaces, check_name, fill, store_array
from weft.client.connection.session import Session
from weft.client.formats.element_types import numpy_dtype
from weft.client.formats.sliceable import sliceable_source
from weft.client.formats.source_attributes import source_attributes
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region import Region
from weft.model.errors import AttachmentConflict, BadArgument, NotYet, RegionSealed
from weft.model.region import Replicas


def open_array(
    session: Session,
    link_of: Callable[[RegionKey], ArrayLink],
    name: str,
    shape: ShapeLike | None,
    dtype: DTypeLike | None,
    replicas: Replicas,
    *,
    temporary: bool,
) -> Array:
    """See `Cluster.array`."""
    dtype = None if dtype is None else numpy_dtype(dtype)
    if shape is None:
        info, new_link = find_array(session, name, dtype), None
    else:
        info, new_link = find_or_create_array(session, name, shape, dtype, replicas, temporary=temporary)
    if temporary and not info.temporary:
        raise BadArgument(f"{name!r} exists and is not temporary; omit `temporary`, or choose another name")
    keep_alive = KeepAlive(session, info.name) if info.temporary else None
    description, link = info.array, link_of(RegionKey.of(info))
    assert description is not None, "it was checked"
    if info.state != "ready":
        info = session.ask(session.coordinator.ready_region(name))
    header = description.header()
    if shape is not None and info.state == "ready" and not info.sealed and not info.resizable:
        # Its creator may have died before this. If it cannot be written now, `seal` writes the header.
        with suppress(RegionSealed, AttachmentConflict, NotYet):
            (new_link or link).write((0, [], len(header)), 0, memoryview(header))
    return Array(link, description, keep_alive)


def array_of(link_of: Callable[[RegionKey], ArrayLink], info: RegionInfo) -> Array:
    """A handle of a listed array. It does not keep a temporary one alive."""
    assert info.array is not None, "it is an array"
    return Array(link_of(RegionKey.of(info)), info.array)


def create_from_data(
    session: Session,
    link_of: Callable[[RegionKey], ArrayLink],
    name: str,
    shape: ShapeLike | None,
    dtype: DTypeLike | None,
    data: Any,
    replicas: Replicas,
    replaces: Replaces,
    *,
    temporary: bool,
) -> Array:
    """See `Cluster.array`."""
    target = None if dtype is None else numpy_dtype(dtype)
    if isinstance(data, Array):
        data._confirmed_shape()  # noqa: SLF001 - its `shape` hides that it was deleted.
    source = sliceable_source(data, target)
    element = source.dtype if target is None else target
    if element.shape or (shape is not None and tuple(np.atleast_1d(np.asarray(shape))) != source.shape):
        raise BadArgument(f"the data has the shape {source.shape}; leave out `shape`, or reshape the data")
    old = check_name(session, name, replaces)
    attributes = source_attributes(data)
    if not temporary:
        store_array(session, name, source, element, attributes, replicas, replaces)
        return open_array(session, link_of, name, None, None, replicas, temporary=False)
    # Publishing would make it permanent. Under its own name, it is deleted with this process too.
    if old is not None:
        raise BadArgument(f"a temporary array cannot replace {name!r}; delete that first")
    description, size_bytes = describe_array(element, source.shape)
    info, _ = create_region(session, name, size_bytes, description, replicas, temporary=True, brief=True)
    try:
        array = open_array(session, link_of, name, source.shape, element, replicas, temporary=True)
        change_attributes(session, RegionKey.of(info), attributes)
        fill(link_of(RegionKey.of(info)), name, [(source, element, len(description.header()))])
    except BaseException:
        Region(session, info).delete(force=True)
        raise
    return array
