"""Shuts out the users of released memory, also at lenders that have lost the coordinator and do not know of it."""

import secrets
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from weft.api.regions import BandInfo, RegionInfo, ReplicaInfo
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.dataplane import ArrayAccess, ArrayChannel
from weft.model.attachment import Mode, Right
from weft.model.errors import Misconfigured, WeftError
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId, parse_incarnation

_LAST: Final = Generation(2**62)
"""Above every generation that a coordinator gives out."""
_GRANT_MS: Final = 3_600_000


def needs_fence(info: RegionInfo) -> bool:
    """Whether programs may go on using a region after its deletion: it is attached, or an array."""
    return bool(info.attachments) or (info.array is not None and info.array.descr is not None)


def fence_deleted(session: Session, info: RegionInfo) -> None:
    """Show each lender a grant that outdates all others. Call it once the coordinator has accepted the deletion.

    A lender that refuses it has released the region already. One that this machine cannot reach learns of the deletion
    from the coordinator.
    """
    if not needs_fence(info):
        return
    try:
        secret = session.secret
    except Misconfigured:
        return  # With only a token, this program cannot connect to lenders.
    cluster_id = session.ask(session.coordinator.cluster_id())
    grant = Grant(
        cluster_id=ClusterId(cluster_id),
        region_id=RegionId(info.region_id),
        generation=_LAST,
        mode=Mode.SHARED,
        rights=Right.READ,
        holder=session.holder,
        expires_at_ms=int(time.time() * 1000) + _GRANT_MS,
    )
    fence_bands(session, info, info.layout.bands, cluster_id, mint(grant, grant_key(secret)))


def fence_bands(session: Session, info: RegionInfo, bands: Iterable[BandInfo], cluster_id: bytes, grant: bytes) -> None:
    """Show a grant to those lenders of a region's released bands that still hold them and can be reached."""
    secret, records = session.secret, prefer_loopback(session.endpoint_records())

    def fence(replica: ReplicaInfo, index: int) -> None:
        record = records[replica.node_id]
        with suppress(WeftError):
            access = ArrayAccess(
                extent=index,
                bands=[(0, 1, [(0, replica.node_id, parse_incarnation(replica.incarnation))])],
                replicas=[],
                copies=[],
                peers=[(replica.node_id, record.host, record.port, None)],
                near=False,
                grant=grant,
                is_sealed=False,
                cluster_id=cluster_id,
                secret=secret,
                name=session.holder,
                incarnation=secrets.randbits(63) + 1,
            )
            ArrayChannel().confirm(access, [0])

    extents = (extent for band in bands for extent in band.extents if extent.index not in info.lost_extents)
    held = {replica: extent.index for extent in extents for replica in extent.replicas if replica.node_id in records}
    threads = [threading.Thread(target=fence, args=one, name="weft fence", daemon=True) for one in held.items()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()  # Connecting and waiting for the answer have their own deadlines.
