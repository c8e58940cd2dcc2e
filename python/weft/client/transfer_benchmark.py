"""Measures transfers to a node (`weft bench transfer`): reads and writes of each size, timed, with every byte checked.

They use a temporary region on the memory that the node lends.
"""

import secrets
import time
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from weft.api.client.coordinator_api import addresses
from weft.client.cluster import Cluster
from weft.dataplane.endpoint import Advert, Peer
from weft.dataplane.tls import uses_tls
from weft.dataplane.transport_selection import format_transport
from weft.model.constants import MIB
from weft.model.errors import CapacityExceeded, NodeNotFound, NodeUnavailable, ObjectCorrupt, WeftError

_SHARE_BYTES = 64 * MIB
"""How much the node is asked to lend: the largest size that is measured."""
_LENDERS_MAX = 16
SIZES: Final = (8, 64, 512, 4096, 32_768, 262_144, MIB, 8 * MIB, 64 * MIB)
"""The sizes measured: from a counter to the largest frame."""
_BYTES_PER_SIZE: Final = 64 * MIB
_ROUNDS_MAX: Final = 1_000
_ROUNDS_MIN: Final = 4


class Measurement(Struct, frozen=True, kw_only=True):
    """The result for one size and direction: median, 99th percentile, and the median as a rate.

    `transport` is what carried the timed bytes; it names several if one replaced another.
    """

    operation: str
    transport: str
    size_bytes: int
    rounds: int
    p50_us: float
    p99_us: float
    gb_per_s: float


class TransferBenchmark:
    """Measures with a writable extent of a node and as many local bytes. For one thread.

    Every place of the extent holds different bytes, so that a wrong or missing answer is noticed.
    """

    def __init__(self, peer: Peer, extent: Advert) -> None:
        self._peer = peer
        self._extent = extent
        self.size_bytes = extent.size_bytes
        # Only here, because every command imports this file, and numpy takes as long to load as all the rest.
        import numpy as np

        self._content = memoryview(np.random.default_rng(1).bytes(min(self.size_bytes, _BYTES_PER_SIZE)))

    def run(self, operation: str, size_bytes: int) -> Measurement:
        """Move `size_bytes` repeatedly, at successive places of the extent. Raises `ObjectCorrupt` for wrong bytes."""
        rounds = max(_ROUNDS_MIN, min(_ROUNDS_MAX, _BYTES_PER_SIZE // size_bytes))
        warm = rounds // 10 + 1
        slots = min(rounds, len(self._content) // size_bytes)
        took = []
        if operation == "read":
            self._fill(size_bytes, slots)
            seen = bytearray(size_bytes)
            before = self._peer.moved_bytes
            for index in range(rounds + warm):
                slot = index % slots
                started = time.perf_counter_ns()
                self._peer.read_now(self._extent, seen, offset=slot * size_bytes)
                took.append(time.perf_counter_ns() - started)
                self._check(seen, slot)
                if slots == 1:
                    seen[:] = bytes(size_bytes)
            carriers = self._carriers(before)
        else:
            before = self._peer.moved_bytes
            for index in range(rounds + warm):
                slot = index % slots
                part = self._part(size_bytes, slot)
                started = time.perf_counter_ns()
                self._peer.write_now(self._extent, part, offset=slot * size_bytes)
                took.append(time.perf_counter_ns() - started)
            carriers = self._carriers(before)
            seen = bytearray(size_bytes)
            for slot in range(slots):
                self._peer.read_now(self._extent, seen, offset=slot * size_bytes)
                self._check(seen, slot)
            self._clear()
        timed = sorted(took[warm:])
        p50 = timed[len(timed) // 2]
        return Measurement(
            operation=operation,
            transport=carriers,
            size_bytes=size_bytes,
            rounds=rounds,
            p50_us=p50 / 1e3,
            p99_us=timed[len(timed) * 99 // 100] / 1e3,
            gb_per_s=size_bytes / p50,
        )

    def _carriers(self, before: Mapping[str, int]) -> str:
        """The transports that moved bytes since `before`, as shown to people."""
        moved = [name for name, count in self._peer.moved_bytes.items() if count > before.get(name, 0)]
        return ", ".join(format_transport(name, tls=uses_tls()) for name in moved)

    def _fill(self, size_bytes: int, slots: int) -> None:
        for slot in range(slots):
            self._peer.write_now(self._extent, self._part(size_bytes, slot), offset=slot * size_bytes)

    def _clear(self) -> None:
        """Clear the extent. Otherwise the next size's check could find bytes that this one wrote."""
        self._peer.write_now(self._extent, bytes(len(self._content)))

    def _part(self, size_bytes: int, slot: int) -> memoryview:
        return self._content[slot * size_bytes : (slot + 1) * size_bytes]

    def _check(self, seen: bytearray, slot: int) -> None:
        # A bytearray is compared as a whole. Two memoryviews are compared item by item, which takes ten times as long.
        if seen != self._part(len(seen), slot):
            raise ObjectCorrupt(f"{len(seen)} bytes at offset {slot} differ from what was written there")


def measure_transfers(cluster: Cluster, node_id: str) -> Iterator[Measurement]:
    """Yield the result for every size that fits the node's free memory, reads first.

    Raises `NodeNotFound`, `NodeUnavailable` for a node that does not answer or lends nothing, and `CapacityExceeded`
    without free memory.
    """
    _check_there(cluster, node_id)
    free = cluster.capacity().free_bytes
    if free < 2 * MIB:
        raise CapacityExceeded(
            "the cluster has no free memory for the measurement", wanted_bytes=_SHARE_BYTES, free_bytes=free
        )
    share = min(_SHARE_BYTES, max(MIB * 2, free // _LENDERS_MAX // (2 * MIB) * (2 * MIB)))
    # A region is spread over all lenders, so its size includes one share for each of them.
    region = cluster.region(f"bench-{secrets.token_hex(4)}", size=min(free, share * _LENDERS_MAX), replicas=1)
    try:
        opened = cluster.ask(cluster.coordinator.attach(region.name, "exclusive", cluster.holder))
        extent = next(
            (
                extent
                for band in opened.region.layout.bands
                for extent in band.extents
                if extent.replicas[0].node_id == node_id
            ),
            None,
        )
        if extent is None:
            raise NodeUnavailable(f"node {node_id} has no free memory to lend", node_id=node_id)
        right = Advert.of_extent(
            opened.region.region_id,
            extent.index,
            int(extent.replicas[0].incarnation, 16),
            extent.stripes * opened.region.layout.stripe_bytes,
            opened.grant,
        )
        with cluster.connector().connect(node_id) as peer:
            benchmark = TransferBenchmark(peer, right)
            for operation in ("read", "write"):
                for size_bytes in SIZES:
                    if size_bytes <= benchmark.size_bytes:
                        yield benchmark.run(operation, size_bytes)
    finally:
        region.delete(force=True)


def _check_there(cluster: Cluster, node_id: str) -> None:
    """Check that the node is in the cluster and answers, before a region is created."""
    members = {str(member.node_id): member.status for member in cluster.describe().members}
    if node_id not in members:
        known = ", ".join(sorted(members)) or "none"
        raise NodeNotFound(f"there is no node {node_id!r} in the cluster; its nodes are: {known}", node_id=node_id)
    where = {known: (host, port) for known, host, port in addresses(cluster.endpoints())}
    if node_id not in where:
        raise NodeUnavailable(f"node {node_id} has not registered an address", node_id=node_id)
    host, port = where[node_id]
    try:
        cluster.caller().measure(host, port)
    except WeftError as error:
        raise NodeUnavailable(
            f"node {node_id} does not respond at {host}:{port} (its status is {members[node_id]}): {error}",
            node_id=node_id,
        ) from error
