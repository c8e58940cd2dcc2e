"""Tells the first replica of an array's extent where to forward its writes.

Replicas are only appended and removed, so the first one stays the first for as long as it holds the extent.
"""

from weft.ledger.core.array_generations import takes_writers
from weft.ledger.core.holdings import AssignedExtent
from weft.ledger.core.state import View
from weft.model.followers import Follower, Followers
from weft.model.ids import NodeId, format_incarnation
from weft.model.region import Region, RegionState, Replica
from weft.model.stripes import STRIPE_BYTES


def followers_of(view: View, held: AssignedExtent, node_id: NodeId) -> Followers | None:
    """None unless the node has the first replica of an array's extent."""
    region, extent = held.region, held.extent
    if region.array is None or extent.primary.node_id != node_id:
        return None
    copies = (copy.replica for copy in region.copies if copy.index == extent.index and copy.is_filling)
    return Followers(
        generation=region.floor,
        size_bytes=extent.stripes * STRIPE_BYTES,
        replicas=tuple(_follower(view, replica) for replica in extent.replicas[1:]),
        copies=tuple(_follower(view, replica) for replica in copies),
        use="sealed" if region.sealed else "indexed" if takes_writers(region) else "mapped",
        has_content=region.state is not RegionState.PLANNED and extent.index not in region.pending_extents,
    )


def has_followers(region: Region) -> bool:
    """Whether some write to an array must reach several nodes."""
    is_replicated = any(len(extent.replicas) > 1 for extent in region.layout.extents())
    return is_replicated or any(copy.is_filling for copy in region.copies)


def _follower(view: View, replica: Replica) -> Follower:
    endpoint, incarnation = view.endpoints.get(replica.node_id), format_incarnation(replica.incarnation)
    if endpoint is None or endpoint.tcp is None:
        return Follower(node_id=replica.node_id, incarnation=incarnation)
    return Follower(node_id=replica.node_id, incarnation=incarnation, host=endpoint.tcp.address, port=endpoint.tcp.port)
