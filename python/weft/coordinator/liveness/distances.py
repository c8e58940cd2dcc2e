"""The round-trip times and transfer volumes that each node last reported for a few of its peers.

A node may report any number of peers. Only the first `PEERS_REPORTED_MAX` per node are kept, so that
work and answers grow with the number of nodes and not with the number of pairs. They are stored as the JSON that
answers show: ten thousand nodes with sixteen peers each would be half a million objects for the garbage collector to
visit.
"""

from typing import Final

import msgspec

from weft.api.cluster import peer_to_body
from weft.api.heartbeat import PEERS_REPORTED_MAX, PeerReport
from weft.api.server.request import invalid_field
from weft.ledger.core.state import Draft
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeRemoved
from weft.model.ids import NodeId

_NO_PEERS: Final = msgspec.Raw(b"[]")


class Distances:
    """The latest peer report of each node."""

    def __init__(self) -> None:
        self._encode = msgspec.json.Encoder().encode
        self._split = msgspec.json.Decoder(list[msgspec.Raw]).decode
        self._decode = msgspec.json.Decoder(PeerReport).decode
        self._peers: dict[NodeId, msgspec.Raw] = {}

    def see(self, node_id: NodeId, said: msgspec.Raw) -> list[str]:
        """Store a node's report, the JSON of a list of `PeerReport`, and return its peers. Raises `InvalidField`."""
        try:
            peers = [self._decode(peer) for peer in self._split(said)[:PEERS_REPORTED_MAX]]
        except msgspec.ValidationError as error:
            raise invalid_field(error, "observations.peers") from error
        if peers:
            self._peers[node_id] = msgspec.Raw(self._encode([peer_to_body(peer) for peer in peers]))
        else:
            self._peers.pop(node_id, None)
        return [peer.node_id for peer in peers]

    def of(self, node_id: NodeId) -> msgspec.Raw:
        """The peers that a node last reported, as the JSON of a list of `PeerInfo`."""
        return self._peers.get(node_id, _NO_PEERS)

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Forget the reports of nodes that left or restarted."""
        for event in events:
            if isinstance(event, NodeRemoved | NodeIncarnated):
                self._peers.pop(event.node_id, None)
            elif isinstance(event, ClusterDestroyed):
                self._peers.clear()
