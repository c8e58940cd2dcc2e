"""Gives an existing region the number of replicas that a program asks for."""

import time
from typing import Final

from weft.api.regions import RegionInfo
from weft.client.connection.session import Session
from weft.model.errors import TimedOut

_WAIT_S: Final = 60.0
_BYTES_PER_S_MIN: Final = 1_000_000
_PAUSE_S: Final = 0.05


def with_replicas(session: Session, info: RegionInfo, replicas: int | None) -> RegionInfo:
    """The region, once it has at least so many. Raises CapacityExceeded, QuotaExceeded, and TimedOut."""
    if replicas is None or replicas <= info.replicas:
        return info
    session.ask(session.coordinator.ready_region(info.name))
    info = session.ask(session.coordinator.add_replicas(info.name, replicas))
    deadline_s = time.monotonic() + _WAIT_S + replicas * info.size_bytes / _BYTES_PER_S_MIN
    while _fewest_replicas(info) < replicas:
        if time.monotonic() > deadline_s:
            message = f"{info.alias or info.name!r} is still being copied to {replicas} lenders; check `weft status`"
            raise TimedOut(message, region=info.name)
        time.sleep(_PAUSE_S)
        info = session.ask(session.coordinator.region(info.name))
    return info


def _fewest_replicas(info: RegionInfo) -> int:
    extents = (extent for band in info.layout.bands for extent in band.extents)
    return min((len(one.replicas) for one in extents if one.index not in info.lost_extents), default=info.replicas)
