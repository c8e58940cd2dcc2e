"""The lending side of a node: serves extents of its memory to peers with a grant, and measures the distance to peers.

A node is an ordinary endpoint that also queues messages until they are answered. Its threads are native. Only `measure`
and `dial` wait for a peer. A node calls this through `weft.agent.memory_server`.
"""

import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Self

from msgspec import Struct

from weft import _native
from weft._native import Server
from weft.dataplane.endpoint import Endpoint
from weft.dataplane.extent_copies import ExtentCopies
from weft.dataplane.follower_links import OwnNode
from weft.dataplane.forwarding import Forwarder
from weft.dataplane.object_store_client import Holder
from weft.dataplane.peer_transports import PeerDistance, PeerTransports, TransportReport
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.slot_memory import Slots
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.cache import CacheCounts
from weft.model.constants import CONNECT_MS_MAX
from weft.runtime.closing import Closeable

SPIN_US_MAX: Final = 50
"""How long a thread spins before it sleeps. Waking an idle core takes 35 us, so spinning is cheaper for a shorter
wait."""

_log = logging.getLogger(__name__)


class HeldExtent(Struct, frozen=True, kw_only=True):
    """An extent that this machine holds."""

    region_id: str
    index: int
    size_bytes: int
    generation: int


class Message(Struct, frozen=True, kw_only=True):
    """A message from a peer. `ticket` identifies the request to answer; None when no answer is wanted."""

    sender: str
    topic: int
    payload: bytes
    ticket: tuple[int, int, int] | None


class Lender(Closeable):
    """The extents of one run of a node, served at `host` and `port` until it is closed.

    Made by `Lender.listen`. Threads may share it. Methods may block; reserving a large extent takes a while if its
    memory cannot be backed in the background.
    """

    def __init__(
        self, endpoint: Endpoint, server: Server, *, secret: bytes = b"", say: Callable[[str], None] = _log.info
    ) -> None:
        self._endpoint = endpoint
        self._server = server
        own = RegisteredEndpoint(name=endpoint.name, host=self.host, port=self.port)
        self._transports = PeerTransports(endpoint, own, log=say)
        self.copies = ExtentCopies(server, endpoint, self._transports, secret)
        reached_at = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self.host, self.host)  # noqa: S104 - it binds nothing.
        self.forwarder = Forwarder(
            server, OwnNode(endpoint.name, endpoint.incarnation, reached_at, self.port, endpoint.cluster_id, secret)
        )

    @classmethod
    def listen(
        cls,
        *,
        host: str,
        port_first: int,
        port_last: int,
        cluster_id: bytes,
        secret: bytes,
        name: str,
        incarnation: int,
        congestion: str | None = None,
        near: bool = True,
        say: Callable[[str], None] = _log.info,
        inherited: int | None = None,
    ) -> Self:
        """Listen on the first free port of the range. Raises Unreachable naming the range when none is free.

        `near` allows exchanging objects with processes of this machine without the network. `say` logs the transport to
        each peer, with the reasons. With the `inherited` listening socket of another process, it starts paused.
        """
        native = _native.Endpoint(
            host=host,
            port_first=port_first,
            port_last=port_last,
            cluster_id=cluster_id,
            secret=secret,
            name=name,
            incarnation=incarnation,
            congestion=congestion,
            spin_us=SPIN_US_MAX,
            connect_timeout_ms=CONNECT_MS_MAX,
            # RDMA is used only after `lend_rdma`.
            transport="ipc" if near else "tcp",
            inbox=True,
            inherited=inherited,
        )
        endpoint = Endpoint(native, name=name, incarnation=incarnation, cluster_id=cluster_id)
        return cls(endpoint, Server(native), secret=secret, say=say)

    @property
    def host(self) -> str:
        """The listening address."""
        return self._endpoint.address[0]

    @property
    def port(self) -> int:
        """The actual port at which it listens."""
        return self._endpoint.address[1]

    @property
    def server(self) -> Server:
        """The native server, for the pager that shares it."""
        return self._server

    def lend_rdma(self) -> RdmaRecord | None:
        """Also lend over RDMA, and return its endpoint record; None without a device."""
        return self._endpoint.use_rdma()

    def lend_ipc(self) -> None:
        """Also let processes of this machine map the extents and read them directly.

        Raises the system's error if there are no UNIX sockets; the memory is then reached over TCP.
        """
        self._server.lend_near()

    def keep_undo_in(self, folder: Path) -> None:
        """Set the folder on whose disk the earlier content of extents is kept until their writers flush.

        The default is the folder for temporary files. Where that is in memory, the content stays in memory too.
        """
        self._server.keep_undo_in(folder)

    def keep_extents_in(self, folder: Path) -> None:
        """Set the folder on whose disk the kernel may move pages of later extents, when programs need the memory.

        Without it, or where the disk cannot reserve the space, extents stay in memory until they are released.
        """
        self._server.keep_extents_in(folder)

    def spill_to(self, folder: Path) -> None:
        """Let later extents spill to the disk of this folder while the machine's programs need the memory.

        They are served from there, and return to memory when there is space. Raises the system's error without threads.
        """
        self._server.spill_to(folder)

    def spill_report(self) -> tuple[int, str | None]:
        """The bytes that have spilled and not returned, and why extents cannot go to the disk, or None."""
        return self._server.spill_report()

    def reserve_extent(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        """Allocate and back an extent, which is zero until written. Raises NoMemory when the machine has no memory
        left.
        """
        self._server.reserve(region_id, index, size_bytes, generation, is_copy=False)

    def reserve_copy(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        """Like `reserve_extent`, for a copy of another node's extent.

        It takes writes, and answers reads once it has the content.
        """
        self._server.reserve(region_id, index, size_bytes, generation, is_copy=True)

    def torn_extents(self) -> dict[tuple[str, int], int]:
        """The extents whose last flush was interrupted. Replicas with the same number have the same content."""
        return {(region_id, index): mark for region_id, index, mark in self._server.torn_extents()}

    def provisional_extents(self) -> list[tuple[str, int]]:
        """Extents whose content is useless if their writer ends without a flush: it wrote while they were copied."""
        return self._server.provisional_extents()

    def spoiled_extents(self) -> list[tuple[str, int]]:
        """Extents whose content is useless, because a writer ended without a flush while they were copied."""
        return self._server.spoiled_extents()

    def raise_generation(self, region_id: str, generation: int, timeout_ms: int = 2000) -> None:
        """Refuse older grants of the region from now on, and wait for transfers that use them."""
        self._server.raise_generation(region_id, generation, timeout_ms)

    def release_extent(self, region_id: str, index: int) -> None:
        """Free the memory of an extent."""
        self._server.release_extent(region_id, index)

    def extents(self) -> tuple[HeldExtent, ...]:
        """The extents held now."""
        return tuple(
            HeldExtent(region_id=region_id, index=index, size_bytes=size_bytes, generation=generation)
            for region_id, index, size_bytes, generation in self._server.extents()
        )

    def report_caches(self, lendable_bytes: int) -> dict[int, CacheCounts]:
        """Let the caches use what the extents leave of this much memory, and return their counts by id."""
        self._server.set_lendable(lendable_bytes)
        self._server.tidy_caches()
        return {cache_id: CacheCounts(*counts) for cache_id, counts in self._server.cache_counts()}

    @staticmethod
    def unmapped_bytes() -> int:
        """About how much memory of a previous process is still missing from this one's resident size."""
        return Server.unmapped_bytes()

    def counters(self) -> Mapping[str, int]:
        """Counts of what was served, by name."""
        return self._endpoint.counters()

    def measure(self, host: str, port: int, timeout_ms: int = 2000) -> PeerDistance:
        """Measure the distance to a peer over a separate connection."""
        rtt_us, tier, proximity = self._endpoint.survey(host, port, timeout=timeout_ms / 1000)
        self._transports.record_proximity(host, port, proximity)
        return PeerDistance(rtt_us=rtt_us, tier=tier)

    def slots(self) -> Slots:
        """Buffers for transferring objects, separate from the lent memory."""
        return Slots(self._endpoint)

    def receive(self, timeout_ms: int) -> Message | None:
        """The next message from any peer; None after the timeout."""
        received = self._server.receive_message(timeout_ms)
        if received is None:
            return None
        sender, topic, payload, ticket = received
        return Message(sender=sender, topic=topic, payload=payload, ticket=ticket)

    def answer(self, ticket: tuple[int, int, int], data: bytes) -> None:
        """Answer a message. A late answer is dropped."""
        self._server.answer(ticket, data)

    def refuse(self, ticket: tuple[int, int, int], code: str, detail: str) -> None:
        """Refuse a message with one of the wire's codes."""
        self._server.refuse(ticket, code, detail)

    @property
    def incarnation(self) -> int:
        """The number that identifies this run of the node."""
        return self._endpoint.incarnation

    def dial(self, node_id: str, host: str, port: int) -> Holder:
        """Connect to another node's store, by the best transport of both records, as far as they are known."""
        if self._transports.knows(node_id, host, port):
            return Holder(self._transports.connect(node_id), node_id)
        return Holder(
            self._transports.connect_unregistered(RegisteredEndpoint(name=node_id, host=host, port=port)), node_id
        )

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Update the endpoint records, including this node's own."""
        self._transports.learn(records)

    def maintain(self) -> None:
        """Switch the peers whose records have changed, and retry broken transports."""
        self._transports.maintain()

    def transports(self) -> list[TransportReport]:
        """The transport and the bytes moved, for each node that was connected or measured."""
        return self._transports.reports()

    def drop_rdma(self) -> bool:
        """Lend only over TCP from now on, without failing any transfer. Returns whether there was a device."""
        return self._endpoint.drop_rdma()

    @property
    def rdma_trouble(self) -> str | None:
        """The RDMA device's error; None while it works, or without a device."""
        return self._endpoint.rdma_trouble

    def close(self) -> None:
        """Stop listening, close the connections and free all memory. Closing twice is harmless."""
        self.forwarder.close()
        self._server.close()
