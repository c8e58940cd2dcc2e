"""Completes the seal of an array: fences its writers, and writes its header in case it is missing or has an old length.

If this process dies meanwhile, sealing again finishes the work.
"""

from contextlib import suppress

from weft.api.regions import RegionInfo
from weft.client.connection.session import Session
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.model.errors import RegionNotSealed


def complete_seal(session: Session, info: RegionInfo) -> None:
    """Raises PageUnavailable if a part has no lender that answers."""
    link = ArrayLink(session, RegionKey.of(info), repairs=True)
    with suppress(RegionNotSealed):
        granted = link.refresh().region
        link.fence()
        if granted.array is not None and (header := granted.array.header()) and 0 not in granted.lost_extents:
            link.write((0, [], len(header)), 0, memoryview(header))
