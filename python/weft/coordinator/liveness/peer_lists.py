"""The endpoints that each node of a large cluster needs, so that a join is news for 16 nodes and not for all.

A node needs its own record, those of the nodes that it copies from, and some to probe: its successors on a ring of name
hashes. So every node is also probed by 16 others. A list's version is a hash of its content, and therefore stays valid
at another coordinator. If this one remembers the node's list, it sends only the difference.
"""

import hashlib
import zlib
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from typing import cast

import msgspec

from weft.api.endpoints import EndpointInfo
from weft.api.heartbeat import ALL_ENDPOINTS_MAX, PEERS_REPORTED_MAX, PeerChanges
from weft.ledger.core.state import Draft
from weft.model.events import Event
from weft.model.ids import NodeId

_Records = dict[NodeId, msgspec.Raw]


class PeerLists:
    """`initialize` follows the replay of the log."""

    def __init__(self) -> None:
        self._encoded: Mapping[NodeId, msgspec.Raw] = {}
        self._ring: list[tuple[int, NodeId]] = []
        self._sent: dict[NodeId, dict[int, _Records]] = {}
        """By version, the list that a node has confirmed, and the one that was sent last."""

    def initialize(self, encoded: Mapping[NodeId, msgspec.Raw]) -> None:
        """`encoded` is the JSON of every endpoint, which its owner keeps up to date."""
        self._encoded = encoded
        self._ring = sorted(map(_point, encoded))

    @property
    def is_large(self) -> bool:
        """Whether the cluster is too large for every node to follow all endpoints."""
        return len(self._ring) > ALL_ENDPOINTS_MAX

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Add new endpoints to the ring, and forget removed ones."""
        for node_id in draft.endpoints.changed:
            index = bisect_left(self._ring, point := _point(node_id))
            is_listed = self._ring[index : index + 1] == [point]
            self._ring[index : index + is_listed] = [point] if node_id in draft.endpoints else []
        for node_id in draft.nodes.changed:
            if node_id not in draft.nodes:
                self._sent.pop(node_id, None)

    def changes(self, node_id: NodeId, known: int, sources: Iterable[str]) -> PeerChanges:
        """What turns the list with the version `known` into the node's current one."""
        start = bisect_left(self._ring, _point(node_id))
        successors = self._ring[start : start + PEERS_REPORTED_MAX + 1]
        successors += self._ring[: PEERS_REPORTED_MAX + 1 - len(successors)]
        names = (*(name for _, name in successors), *map(NodeId, sources))
        records = {name: self._encoded[name] for name in names if name in self._encoded}
        before = self._sent.get(node_id, {}).get(known)
        if records == before:
            return PeerChanges(version=known)
        if (version := _version_of(records)) == known:
            before = records
        self._sent[node_id] = {version: records} | ({} if before is None else {known: before})
        changed = {name: record for name, record in records.items() if before is None or before.get(name) != record}
        return PeerChanges(
            version=version,
            is_complete=before is None,
            endpoints=cast("dict[str, EndpointInfo]", changed),
            removed=[name for name in before or () if name not in records],
        )


def _point(node_id: NodeId) -> tuple[int, NodeId]:
    return zlib.crc32(node_id.encode()), node_id


def _version_of(records: _Records) -> int:
    """Never 0, which a node without a list reports, and small enough for a JSON number."""
    digest = hashlib.blake2b(msgspec.json.encode(records, order="sorted"), digest_size=6).digest()
    return int.from_bytes(digest) + 1
