"""The machine count, memory and CPUs of all online nodes, and whether a guest runs, updated with each batch.

Every node and every program reads the cluster's totals when it starts. Without this cache, a cluster of ten thousand
nodes would be added up ten thousand times.
"""

from collections.abc import Iterable
from typing import NamedTuple

from weft.ledger.core.state import Draft, State
from weft.model.events import Event
from weft.model.ids import NodeId, RegionId
from weft.model.node import Node, NodeStatus
from weft.model.region import GUEST_PREFIX, Region


class Resources(NamedTuple):
    """A number of machines, and their resources together."""

    node_count: int = 0
    memory_mb: int = 0
    cpu_count: int = 0


class Totals:
    """The resources of all online nodes together, and the virtual machines that run on them."""

    def __init__(self) -> None:
        self._online: dict[NodeId, Resources] = {}
        self._all = Resources()
        self._guests: set[RegionId] = set()

    def initialize(self, state: State) -> None:
        """Start from the replayed state."""
        for node in state.nodes.values():
            self._note(node.node_id, node)
        for region in state.regions.values():
            self._note_guest(region.region_id, region)

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Update the totals for the nodes that a batch changed."""
        for node_id in draft.nodes.changed:
            self._note(node_id, draft.nodes.get(node_id))
        for region_id in draft.regions.changed:
            self._note_guest(region_id, draft.regions.get(region_id))

    @property
    def is_guest_running(self) -> bool:
        """Whether a virtual machine has its memory attached."""
        return bool(self._guests)

    def without(self, lost: Iterable[NodeId]) -> Resources:
        """The totals without `lost`: nodes past their timeout that the log does not have as offline yet."""
        total = self._all
        for node_id in lost:
            total = _sum(total, self._online.get(node_id, Resources()), -1)
        return total

    def _note_guest(self, region_id: RegionId, region: Region | None) -> None:
        if region is not None and region.attachment_ids and region.name.startswith(GUEST_PREFIX):
            self._guests.add(region_id)
        else:
            self._guests.discard(region_id)

    def _note(self, node_id: NodeId, node: Node | None) -> None:
        if (before := self._online.pop(node_id, None)) is not None:
            self._all = _sum(self._all, before, -1)
        if node is not None and node.status is NodeStatus.ONLINE:
            self._online[node_id] = now = Resources(1, node.memory_mb, node.cpu_count)
            self._all = _sum(self._all, now, 1)


def _sum(total: Resources, one: Resources, sign: int) -> Resources:
    return Resources(
        total.node_count + sign * one.node_count,
        total.memory_mb + sign * one.memory_mb,
        total.cpu_count + sign * one.cpu_count,
    )
