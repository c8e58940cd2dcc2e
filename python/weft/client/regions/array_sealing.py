"""Completes the seal of an array: writes its header, in case its creator died first, and makes its replicas equal.

Replicas can differ where assignments overlapped, or where a writer died during one. Either value is allowed there,
so the first replica's is kept. If this process dies meanwhile, sealing again finishes the work.
"""

import time
from contextlib import suppress
from typing import Final

from weft.api.regions import RegionInfo
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region_layout import copies_of, replicas_of
from weft.client.session import Session
from weft.model.errors import RegionNotSealed, TimedOut
from weft.model.region import reserve_ms_max
from weft.model.stripes import STRIPE_BYTES, stripes_for

_COMPARED_STRIPES: Final = 128
"""Stripes that are compared in one operation, which Ctrl-C cannot interrupt."""
_COPYING_PAUSE_S: Final = 0.1


def complete_seal(session: Session, info: RegionInfo) -> None:
    """Raises PageUnavailable if a part has no lender that answers, and TimedOut."""
    link = ArrayLink(session, RegionKey.of(info), repairs=True)
    with suppress(RegionNotSealed):
        granted = link.refresh().region
        _fence_writers(link, granted)
        if granted.array is not None and (header := granted.array.header()) and not _is_lost(granted, 0):
            link.write((0, [], len(header)), 0, memoryview(header))
        _make_replicas_equal(link, granted)


def _fence_writers(link: ArrayLink, info: RegionInfo) -> None:
    """Show the new grant to a lender of every extent. One that has lost the coordinator would accept older ones."""
    for band in info.layout.bands:
        for stripe in range(band.first_stripe, band.first_stripe + len(band.extents)):
            if not _is_lost(info, stripe):
                link.read((stripe * STRIPE_BYTES, [], 1), 0, memoryview(bytearray(1)))


def _make_replicas_equal(link: ArrayLink, granted: RegionInfo) -> None:
    deadline_s = time.monotonic() + 2 * reserve_ms_max(granted.size_bytes) / 1000
    while replicas_of(granted.layout) or copies_of(granted.layout):
        if time.monotonic() > deadline_s:
            message = f"array {granted.name!r} is sealed, but still being copied; seal it again to compare its replicas"
            raise TimedOut(message, region=granted.name)
        # A copy cannot be compared before it is complete, and may have fetched from any replica.
        if is_copying := bool(copies_of(granted.layout)):
            time.sleep(_COPYING_PAUSE_S)
        else:
            _repair(link, granted)
        before, granted = granted, link.refresh().region
        if not is_copying and granted.layout.generation == before.layout.generation:
            return


def _repair(link: ArrayLink, info: RegionInfo) -> None:
    stripes = [stripe for stripe in range(stripes_for(info.size_bytes)) if not _is_lost(info, stripe)]
    content = memoryview(bytearray(STRIPE_BYTES))
    for first in range(0, len(stripes), _COMPARED_STRIPES):
        for stripe in link.unequal_stripes(stripes[first : first + _COMPARED_STRIPES]):
            link.read((stripe * STRIPE_BYTES, [], STRIPE_BYTES), 0, content)
            link.write((stripe * STRIPE_BYTES, [], STRIPE_BYTES), 0, content)


def _is_lost(info: RegionInfo, stripe: int) -> bool:
    if not info.lost_extents:
        return False
    band = next(band for band in reversed(info.layout.bands) if band.first_stripe <= stripe)
    return band.extents[(stripe - band.first_stripe) % len(band.extents)].index in info.lost_extents
