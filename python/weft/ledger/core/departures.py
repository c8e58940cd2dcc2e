"""Which nodes a leaving node can rely on to keep their replicas.

A machine that has lost power counts as alive for some seconds. If the other one is drained meanwhile, its replica looks
like a surplus. So a replica counts only if its node has sent a heartbeat since the departure began.
"""

from collections.abc import Mapping

import msgspec

from weft.model.ids import NodeId
from weft.model.node import Node


def is_leaving(node: Node) -> bool:
    """Whether a node's replicas should go elsewhere."""
    return node.drained or node.lend_bytes == 0


class Departures(msgspec.Struct, frozen=True, kw_only=True):
    """Numbers in the sequence of all heartbeats: the last before each departure `began`, and the last of each node."""

    began: Mapping[NodeId, int] = {}
    heard: Mapping[NodeId, int] = {}

    def is_confirmed(self, leaving: NodeId, other: NodeId) -> bool:
        """Whether the other node was alive after this one began to leave. True if it does not leave."""
        return leaving not in self.began or self.heard.get(other, 0) > self.began[leaving]
