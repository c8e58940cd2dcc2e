"""Finds or creates the region of an array, and checks that it is what the caller expects."""

import ast
import math
import operator
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, SupportsIndex

import numpy as np
from numpy.lib.format import descr_to_dtype, dtype_to_descr
from numpy.typing import DTypeLike

from weft.api.regions import RegionInfo
from weft.client.regions.region import Region
from weft.client.regions.temporary_regions import with_room
from weft.client.session import Session
from weft.model.array import DESCR_LENGTH_MAX, LABEL_LENGTH_MAX, ArrayDescription
from weft.model.errors import ArrayTooLarge, BadArgument, CapacityExceeded, RegionExists, RegionNotFound, RegionNotReady
from weft.model.sizes import format_size
from weft.model.stripes import STRIPE_BYTES

ShapeLike = SupportsIndex | Iterable[SupportsIndex]

_PLANS_MAX: Final = 3
"""A lender that restarts or runs short while it reserves memory fails the plan, although others may have room."""
_PAUSE_S: Final = 0.1
_AXES_MAX: Final = 64
"""NumPy's limit, and that of `ArrayDescription`."""


def descr_of(dtype: np.dtype[Any]) -> str:
    """A dtype as a Python literal. Raises TypeError unless its elements are plain bytes that `.npy` can describe."""
    if dtype.hasobject:
        raise TypeError(
            f"dtype {dtype} holds references to Python objects, which are invalid in other processes; use a "
            "fixed-size dtype such as 'U32'"
        )
    if not dtype.itemsize:
        raise TypeError(f"dtype {dtype} has no size; give it one, as in 'U32' or 'S16'")
    try:
        descr = ascii(dtype_to_descr(_without_metadata(dtype)))
        if len(descr) > DESCR_LENGTH_MAX:
            raise TypeError(
                f"a dtype's description can have at most {DESCR_LENGTH_MAX} characters, and this one has {len(descr)}; "
                "use fewer fields or shorter names"
            )
        if dtype_of(descr) == dtype:
            return descr
    except ValueError:
        pass
    raise TypeError(f"dtype {dtype} cannot be described in a .npy header; view the data as a built-in dtype")


def with_field_types(dtype: np.dtype[Any], formats: list[np.dtype[Any]], *, align: bool = False) -> np.dtype[Any]:
    """A structured dtype of the same layout, whose fields have these dtypes."""
    assert dtype.names is not None and dtype.fields is not None, "it is structured"  # noqa: PT018
    fields = [dtype.fields[name] for name in dtype.names]
    layout: Any = {
        "names": dtype.names,
        "formats": formats,
        "offsets": [field[1] for field in fields],
        "titles": [next(iter(field[2:]), None) for field in fields],
        "itemsize": dtype.itemsize,
    }
    made: np.dtype[Any] = np.dtype(layout, align=align)
    return made


def _without_metadata(dtype: np.dtype[Any]) -> np.dtype[Any]:
    if dtype.subdtype is not None:
        return np.dtype((_without_metadata(dtype.base), dtype.shape))
    if dtype.names is not None:
        return with_field_types(dtype, [_without_metadata(dtype[name]) for name in dtype.names])
    return dtype if dtype.metadata is None else np.dtype(dtype.str)


def dtype_of(descr: str) -> np.dtype[Any]:
    """The dtype of a stored literal. Raises BadArgument if there is none, or if its elements would be addresses."""
    try:
        dtype: np.dtype[Any] = descr_to_dtype(ast.literal_eval(descr))
    except (ValueError, TypeError, SyntaxError, IndexError) as error:
        raise BadArgument(f"{descr} is not a dtype of this version of NumPy: {error}") from None
    if dtype.hasobject:
        raise BadArgument(f"dtype {descr} holds references to Python objects, and is not read from the pool")
    return dtype


def find_array(session: Session, name: str, dtype: DTypeLike | None) -> RegionInfo:
    """The region of an existing array. Raises RegionNotFound, and BadArgument if it has another dtype."""
    try:
        info = session.ask(session.coordinator.region(name))
    except RegionNotFound:
        message = f"there is no array {name!r}; give a shape to create it, as in array({name!r}, (1000, 8), 'f4')"
        raise RegionNotFound(message, region=name) from None
    return _checked(info, name, None, dtype)


def find_or_create_array(
    session: Session, name: str, shape: ShapeLike, dtype: DTypeLike | None, replicas: int, *, temporary: bool
) -> RegionInfo:
    """The region of an array, which is created unless it exists. A new one is of float64 unless told otherwise."""
    element, lengths = _normalized(shape, dtype)
    label = "structured" if element.names is not None else str(element)[:LABEL_LENGTH_MAX]
    description = ArrayDescription(label=label, shape=lengths, descr=descr_of(element))
    size_bytes = len(description.header()) + element.itemsize * math.prod(lengths)
    for attempts_left in reversed(range(_PLANS_MAX)):
        try:
            info = session.ask(session.coordinator.region_after_deletion(name))
        except RegionNotFound:
            with suppress(RegionExists):
                return create_region(session, name, size_bytes, description, replicas, temporary=temporary)
        else:
            if info.array is None or info.state not in ("planned", "failed"):
                break
        try:
            info = session.ask(session.coordinator.ready_region(name))
            break
        except (RegionNotFound, RegionNotReady):
            # Another process is creating it, and plans it again.
            if not attempts_left:
                raise
            time.sleep(_PAUSE_S)
    _checked(info, name, lengths, None if dtype is None else element)
    if replicas not in (1, info.replicas):
        raise BadArgument(f"array {name!r} has {info.replicas} replicas, not {replicas}; delete it to change that")
    return info


def create_region(
    session: Session, name: str, size_bytes: int, description: ArrayDescription, replicas: int, *, temporary: bool
) -> RegionInfo:
    """Create the region of an array or a shared value, and wait for its memory. Raises ArrayTooLarge."""
    if size_bytes >= 2**63:
        raise BadArgument(f"array is too big: {description} would take {size_bytes} bytes")
    for _ in range(_PLANS_MAX):
        info = _plan(session, name, size_bytes, description, replicas, temporary=temporary)
        try:
            return session.ask(session.coordinator.ready_region(name))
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
    session: Session, name: str, size_bytes: int, description: ArrayDescription, replicas: int, *, temporary: bool
) -> RegionInfo:
    plan = partial(session.coordinator.plan_array, name, size_bytes, description, replicas, temporary=temporary)
    try:
        return with_room(session, lambda: session.ask(plan()))
    except CapacityExceeded as error:
        note = f". Every array and shared value takes at least {format_size(STRIPE_BYTES)}, so combine small ones"
        message = f"cannot allocate {description}: {error.message}{note if size_bytes < STRIPE_BYTES else ''}"
        raise ArrayTooLarge(message, **error.facts) from None


def _normalized(shape: ShapeLike, dtype: DTypeLike | None) -> tuple[np.dtype[Any], tuple[int, ...]]:
    """The dtype and shape that `numpy.zeros` would give: the dimensions of a subarray dtype move to the shape."""
    element = np.dtype(dtype)
    lengths = tuple(map(operator.index, shape)) if isinstance(shape, Iterable) else (operator.index(shape),)
    if any(length < 0 for length in lengths):
        raise BadArgument(f"negative dimensions are not allowed, and the shape is {lengths}")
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
    if shape not in (None, found.shape) or (dtype is not None and np.dtype(dtype) != stored):
        wanted = (
            f"shape {found.shape if shape is None else shape} and dtype {stored if dtype is None else np.dtype(dtype)}"
        )
        raise BadArgument(
            f"array {name!r} exists with shape {found.shape} and dtype {stored}, not {wanted}; open it without them, "
            "delete it, or choose another name"
        )
    return info
