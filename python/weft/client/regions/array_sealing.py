"""Completes the seal of an array: fences its writers, and writes its header in case its creator died first.

If this process dies meanwhile, sealing again finishes the work.
"""

from contextlib import suppress

from weft.api.regions import RegionInfo
from weft.client.connection.session import Session
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.model.errors import RegionNotSealed
from weft.model.stripes import STRIPE_BYTES


def complete_seal(session: Session, info: RegionInfo) -> None:
    """Raises PageUnavailable if a part has no lender that answers."""
    link = ArrayLink(session, RegionKey.of(info), repairs=True)
    with suppress(RegionNotSealed):
        granted = link.refresh().region
        _fence_writers(link, granted)
        if granted.array is not None and (header := granted.array.header()) and not _is_lost(granted, 0):
            link.write((0, [], len(header)), 0, memoryview(header))


def _fence_writers(link: ArrayLink, info: RegionInfo) -> None:
    """Show the new grant to a lender of every extent. One that has lost the coordinator would accept older ones."""
    for band in info.layout.bands:
        for stripe in range(band.first_stripe, band.first_stripe + len(band.extents)):
            if not _is_lost(info, stripe):
                link.read((stripe * STRIPE_BYTES, [], 1), 0, memoryview(bytearray(1)))


def _is_lost(info: RegionInfo, stripe: int) -> bool:
    if not info.lost_extents:
        return False
    band = next(band for band in reversed(info.layout.bands) if band.first_stripe <= stripe)
    return band.extents[(stripe - band.first_stripe) % len(band.extents)].index in info.lost_extents
