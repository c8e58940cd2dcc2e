"""A sealed region as a local NumPy array: paged in on demand, or copied where paging would not work."""

import math
from contextlib import closing
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.assigned_value import bytes_of
from weft.client.arrays.copying import read_selection
from weft.client.arrays.indexing import select
from weft.client.arrays.keep_alive import KeepAlive
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region import Mode, Region
from weft.client.session import Session
from weft.dataplane import measure_memory, report_machine
from weft.model.errors import ArrayTooLarge, NoPrivilege, NotSupported, RegionNotFound
from weft.model.sizes import format_size, parse_size

_COPIED_PART_MAX: Final = 0.9
"""The part of the available memory that a copy may take without being asked for. The program needs some too."""


def is_better_copied(size_bytes: int, local: int | str | None) -> bool:
    """Whether a copy fits, and system calls of this process, such as `write`, would fail on pages of a mapping."""
    if report_machine()["kernel_faults"] or (local is not None and size_bytes > parse_size(local)):
        return False
    return size_bytes <= _COPIED_PART_MAX * measure_memory().available_bytes


def local_view(
    session: Session, region: Region, mode: Mode, dtype: np.dtype[Any], shape: tuple[int, ...], local: int | str | None
) -> NDArray[Any]:
    """The elements at the end of a sealed region, `read`-only or `private`. They are valid while referenced."""
    key, size_bytes = RegionKey.of(region.info), dtype.itemsize * math.prod(shape)

    def copied(reason: str) -> NDArray[Any]:
        copy = local_copy(session, region, size_bytes, None if local is None else parse_size(local), reason)
        copy.flags.writeable = mode == "private"
        return copy.view(dtype).reshape(shape)

    # Only `attach` refuses a region that is not sealed, or damaged.
    if region.sealed and region.state == "ready" and is_better_copied(size_bytes, local):
        return copied("pass a smaller `local` to page it in")
    try:
        attachment = region.attach(mode, local=local)
    except (NoPrivilege, NotSupported) as failure:
        return copied(f"it cannot be paged in: {failure}")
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
    with closing(KeepAlive(session, region.name)):
        link = ArrayLink(session, RegionKey.of(region.info))
        read_selection(link, select(..., copy.shape, 1, region.size_bytes - size_bytes), bytes_of(copy))
    return copy
