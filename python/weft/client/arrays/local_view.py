"""A sealed region as a local NumPy array: paged in on demand, or copied where paging would not work."""

import math
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.copying import progress, read_selection
from weft.client.arrays.indexing import select
from weft.client.arrays.keep_alive import KeepAlive
from weft.client.connection.session import Session
from weft.client.formats.blocks import bytes_of
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region import Mode, Region
from weft.dataplane import measure_memory, report_machine
from weft.model.errors import ArrayTooLarge, NoPrivilege, NotSupported, RegionNotFound
from weft.model.sizes import format_size, parse_size

_COPIED_PART_MAX: Final = 0.5
"""The part of the available memory that a copy may take without being asked for. Other processes need some too."""
_CHUNK_BYTES: Final = 128 << 20
"""How much is copied between two measurements of the available memory."""


def preferred_copy(
    session: Session, region: Region, size_bytes: int, local: int | str | None
) -> NDArray[np.uint8] | None:
    """A copy of the last bytes of a region, if it fits and system calls such as `write` would fail on a mapping.

    Other processes may be copying too, so it is given up as soon as it no longer fits.
    """
    if report_machine()["kernel_faults"] or (local is not None and size_bytes > parse_size(local)):
        return None

    def fits(copied_bytes: int) -> bool:
        return size_bytes <= _COPIED_PART_MAX * (measure_memory().available_bytes + copied_bytes)

    if not fits(0):
        return None
    copy = np.empty(size_bytes, np.uint8)
    return copy if _fill(session, region, copy, fits) else None


def local_view(
    session: Session, region: Region, mode: Mode, dtype: np.dtype[Any], shape: tuple[int, ...], local: int | str | None
) -> NDArray[Any]:
    """The elements at the end of a sealed region, `read`-only or `private`. They are valid while referenced."""
    # Only `attach` refuses a region that is not sealed, or damaged.
    if region.sealed and region.state == "ready":
        copy = preferred_copy(session, region, dtype.itemsize * math.prod(shape), local)
        if copy is not None:
            return _elements(copy, mode, dtype, shape)
    return paged_view(session, region, mode, dtype, shape, local)


def paged_view(
    session: Session, region: Region, mode: Mode, dtype: np.dtype[Any], shape: tuple[int, ...], local: int | str | None
) -> NDArray[Any]:
    """Like `local_view`, but a copy only if this process has no userfaultfd, or cannot page at all."""
    key, size_bytes = RegionKey.of(region.info), dtype.itemsize * math.prod(shape)
    limit_bytes = None if local is None else parse_size(local)
    if region.sealed and region.state == "ready" and not report_machine()["userfaultfd"]:
        with suppress(ArrayTooLarge):
            copy = local_copy(session, region, size_bytes, limit_bytes, "it is paged in by signals")
            return _elements(copy, mode, dtype, shape)
    try:
        attachment = region.attach(mode, local=local)
    except (NoPrivilege, NotSupported) as failure:
        copy = local_copy(session, region, size_bytes, limit_bytes, f"it cannot be paged in: {failure}")
        return _elements(copy, mode, dtype, shape)
    if RegionKey.of(region.info) != key:
        attachment.detach()
        raise RegionNotFound(f"array {key.name!r} was deleted, and its name was reused", region=key.name)
    attachment._has_arrays = True  # noqa: SLF001 - so that closing the cluster leaves it open, as after `arrays()`.
    return attachment.numpy(dtype, shape, region.size_bytes - size_bytes)


def local_copy(
    session: Session, region: Region, size_bytes: int, limit_bytes: int | None, reason: str
) -> NDArray[np.uint8]:
    """A copy of the last bytes of a region. Raises ArrayTooLarge, with the `reason` for copying, if it does not fit."""
    available_bytes = measure_memory().available_bytes
    limit_bytes = available_bytes if limit_bytes is None else min(limit_bytes, available_bytes)
    if size_bytes > limit_bytes:
        raise ArrayTooLarge(
            f"a copy of {region.info.alias or region.name!r} needs {format_size(size_bytes)} of local memory, and only "
            f"{format_size(limit_bytes)} may be used; {reason}",
            wanted_bytes=size_bytes,
            free_bytes=limit_bytes,
        )
    copy = np.empty(size_bytes, np.uint8)
    _fill(session, region, copy, lambda _: True)
    return copy


def small_copy(session: Session, region: Region) -> NDArray[np.uint8]:
    """A copy of a small region, in one read and without an attachment. Raises if it is deleted meanwhile."""
    copy = np.empty(region.size_bytes, np.uint8)
    ArrayLink(session, RegionKey.of(region.info), brief=True).read((0, [], len(copy)), 0, copy.data)
    return copy


def _fill(session: Session, region: Region, copy: NDArray[np.uint8], goes_on: Callable[[int], bool]) -> bool:
    """Read the last bytes of a region. Returns False if `goes_on`, given the bytes so far, has stopped that."""
    with closing(KeepAlive(session, region.name)), progress(f"reading {region.name}", len(copy)) as advance:
        link, first = ArrayLink(session, RegionKey.of(region.info)), region.size_bytes - len(copy)
        for start in range(0, len(copy), _CHUNK_BYTES):
            if start and not goes_on(start):
                return False
            chunk = copy[start : start + _CHUNK_BYTES]
            read_selection(link, select(..., chunk.shape, 1, first + start), bytes_of(chunk))
            advance(start + len(chunk))
    return True


def _elements(copy: NDArray[np.uint8], mode: Mode, dtype: np.dtype[Any], shape: tuple[int, ...]) -> NDArray[Any]:
    copy.flags.writeable = mode == "private"
    return copy.view(dtype).reshape(shape)
