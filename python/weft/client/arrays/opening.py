"""Finds or creates the region of an array, and checks that it is what the caller expects."""

import math
import operator
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, SupportsIndex

import numpy as np
from numpy.typing import DTypeLike

from weft.api.regions import RegionInfo
from weft.client.connection.session import Session
from weft.client.formats.element_types import descr_of, dtype_of
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region import Region
from weft.client.regions.temporary_regions import with_space
from weft.model.array import LABEL_LENGTH_MAX, ArrayDescription
from weft.model.errors import (
    ArrayTooLarge,
    AttachmentConflict,
    BadArgument,
    CapacityExceeded,
    Misconfigured,
    NotYet,
    RegionExists,
    RegionNotFound,
    RegionNotReady,
)
from weft.model.region import Replicas
from weft.model.stripes import SMALL_BYTES_MAX

ShapeLike = SupportsIndex | Iterable[SupportsIndex]

_PLANS_MAX: Final = 3
"""A lender that restarts or runs short while it reserves memory fails the plan, although others may have space."""
_PAUSE_S: Final = 0.1
_AXES_MAX: Final = 64
"""NumPy's limit, and that of `ArrayDescription`."""


def describe_array(dtype: np.dtype[Any], shape: tuple[int, ...]) -> tuple[ArrayDescription, int]:
    """The description of a new array, and the size of its region."""
    label = "structured" if dtype.names is not None else str(dtype)[:LABEL_LENGTH_MAX]
    description = ArrayDescription(label=label, shape=shape, descr=descr_of(dtype))
    return description, len(description.header()) + dtype.itemsize * math.prod(shape)


def find_array(session: Session, name: str, dtype: DTypeLike | None) -> RegionInfo:
    """The region of an existing array. Raises RegionNotFound, and BadArgument if it has another dtype."""
    try:
        info = session.ask(session.coordinator.region(name))
    except RegionNotFound:
        message = f"there is no array {name!r}; give a shape to create it, as in array({name!r}, (1000, 8), 'f4')"
        raise RegionNotFound(message, region=name) from None
    return _checked(info, name, None, dtype)


def find_or_create_array(
    session: Session, name: str, shape: ShapeLike, dtype: DTypeLike | None, replicas: Replicas, *, temporary: bool
) -> tuple[RegionInfo, ArrayLink | None]:
    """The region of an array, and a brief link if this has created it. The default dtype of a new one is float64."""
    element, lengths = _normalized(shape, dtype)
    description, size_bytes = describe_array(element, lengths)

    def create() -> tuple[RegionInfo, ArrayLink]:
        made = create_region(session, name, size_bytes, description, replicas, temporary=temporary, brief=True)
        session.creates_arrays = True
        return made

    # A program that has just created an array most likely creates the next one too, which then needs no lookup.
    if session.creates_arrays:
        session.creates_arrays = False
        with suppress(RegionExists):
            return create()
    for attempts_left in reversed(range(_PLANS_MAX)):
        try:
            info = session.ask(session.coordinator.region_after_deletion(name))
        except RegionNotFound:
            with suppress(RegionExists):
                return create()
        else:
            if info.array is None or info.state not in ("planned", "failed"):
                break
        try:
            info = session.ask(session.coordinator.ready_region(name))
            break
        except RegionNotFound, RegionNotReady:
            # Another process is creating it, and plans it again.
            if not attempts_left:
                raise
            time.sleep(_PAUSE_S)
    return _checked(info, name, lengths, None if dtype is None else element), None


def create_region(
    session: Session,
    name: str,
    size_bytes: int,
    description: ArrayDescription,
    replicas: Replicas,
    *,
    temporary: bool,
    brief: bool,
) -> tuple[RegionInfo, ArrayLink]:
    """Create the region of an array or a shared value, and wait for its memory. Raises ArrayTooLarge.

    Also returns a link for its first writes. A value's bytes are written only once, so its link borrows connections.
    """
    if size_bytes >= 2**63:
        raise BadArgument(f"array is too big: {description} would take {size_bytes} bytes")
    for _ in range(_PLANS_MAX):
        info = _plan(session, name, size_bytes, description, replicas, temporary=temporary)
        link = ArrayLink(session, RegionKey.of(info), borrows=description.descr is None, brief=brief)
        if size_bytes <= SMALL_BYTES_MAX:
            # The coordinator holds this request for a moment. The first write asks again, and handles a refusal.
            with suppress(RegionNotReady, AttachmentConflict, NotYet, Misconfigured):
                return link.refresh().region, link
        try:
            return session.ask(session.coordinator.await_ready(name, info)), link
        except RegionNotReady as error:
            if error.facts.get("state") != "failed":
                raise
            reason = error.message
        Region(session, info).delete()
    raise ArrayTooLarge(
        f"cannot allocate {description} in {_PLANS_MAX} attempts: {reason}; check `weft status`",
        wanted_bytes=size_bytes,
    )


def _plan(
    session: Session, name: str, size_bytes: int, description: ArrayDescription, replicas: Replicas, *, temporary: bool
) -> RegionInfo:
    plan = partial(session.coordinator.plan_array, name, size_bytes, description, replicas, temporary=temporary)
    try:
        return with_space(session, lambda: session.ask(plan()))
    except CapacityExceeded as error:
        raise ArrayTooLarge(f"cannot allocate {description}: {error.message}", **error.facts) from None


def lengths_of(shape: ShapeLike) -> tuple[int, ...]:
    """A shape as NumPy takes it."""
    try:
        lengths = tuple(map(operator.index, shape)) if isinstance(shape, Iterable) else (operator.index(shape),)
    except TypeError:
        raise TypeError(
            "the shape must be an integer or a sequence of integers; to store existing data, create the array and "
            "assign to it, as in array(name, data.shape, data.dtype)[...] = data"
        ) from None
    if any(length < 0 for length in lengths):
        raise BadArgument(f"negative dimensions are not allowed, and the shape is {lengths}")
    return lengths


def _normalized(shape: ShapeLike, dtype: DTypeLike | None) -> tuple[np.dtype[Any], tuple[int, ...]]:
    """The dtype and shape that `numpy.zeros` would give: the dimensions of a subarray dtype move to the shape."""
    element, lengths = np.dtype(dtype), lengths_of(shape)
    if (axes := len(lengths + element.shape)) > _AXES_MAX:
        raise BadArgument(f"an array can have at most {_AXES_MAX} axes, not {axes}; merge some of them")
    return element.base, lengths + element.shape


def _checked(info: RegionInfo, name: str, shape: tuple[int, ...] | None, dtype: DTypeLike | None) -> RegionInfo:
    found = info.array
    if found is None:
        raise BadArgument(f"{name!r} is a region without a dtype and a shape; open it with region({name!r})")
    if found.descr is None:
        raise BadArgument(f"{name!r} is a shared {found.label}; open it with shared({name!r})")
    stored = dtype_of(found.descr)
    if len(found.header()) + stored.itemsize * math.prod(found.shape) != info.size_bytes:
        raise BadArgument(f"region {name!r} has {info.size_bytes} bytes, which is not the size of {found}; delete it")
    if shape and info.resizable:
        # Workers create or open it with the same call, whatever others have appended.
        shape = (found.rows, *shape[1:])
    if shape not in (None, found.shape) or (dtype is not None and np.dtype(dtype) != stored):
        wanted = (
            f"shape {found.shape if shape is None else shape} and dtype {stored if dtype is None else np.dtype(dtype)}"
        )
        raise BadArgument(
            f"array {name!r} exists with shape {found.shape} and dtype {stored}, not {wanted}; open it without them, "
            "delete it, or choose another name"
        )
    return info
