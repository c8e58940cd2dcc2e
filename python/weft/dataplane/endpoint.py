"""`Endpoint`: one process's side of transfers, with its registered memory and its peers.

    with Endpoint.listen(secret=secret) as endpoint, endpoint.register(buffer) as memory:
        advert = memory.advertise()

docs/reference/transfers.md describes the guarantees. Methods that end in `_now` block and are the fastest; the
others return a `Transfer` at once. A `timeout` is in seconds; None is the default deadline of a transfer.
"""

import logging
import os
import secrets
import socket
import threading
from typing import Any, Final, Self

from msgspec import Struct

from weft import _native
from weft._native import Advert
from weft.dataplane.adverts import Registration, whole
from weft.dataplane.buffers import transfer_memory_of
from weft.dataplane.endpoint_metadata import Metadata
from weft.dataplane.gpu_memory import check_gpu
from weft.dataplane.own_address import reached_at
from weft.dataplane.peer import Item, Peer, proximity_of
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import Proximity
from weft.model.constants import CONNECT_MS_MAX
from weft.model.durations import milliseconds_of, required_timeout_in_ms, timeout_in_ms
from weft.model.errors import BadArgument, WeftError
from weft.model.keyring import cluster_of
from weft.runtime.closing import Closeable

TRANSFER_SPIN_US_MAX: Final = 100
"""How long a transfer's thread spins before it sleeps: as long as waking a core takes on a busy host."""

_log = logging.getLogger(__name__)

__all__ = [
    "TRANSPORTS",
    "Advert",
    "Endpoint",
    "EndpointStatus",
    "Item",
    "Notification",
    "Peer",
    "PeerStatus",
    "Registration",
]

TRANSPORTS: Final = ("ipc", "rdma", "tcp", "tcpx")
"""Best first. `ipc` and `rdma` are used where they work, otherwise TCP. `tcpx` uses an NCCL network plugin, only on
request.
"""

_TOPIC_GPU: Final = 0x5745_5010
"""The question whether two endpoints agree about their GPUs; see `rust/engine/src/incoming_messages.rs`."""

# The engine accepts buffers, and calls this function for other objects.
_native.find_memory_by(transfer_memory_of)


class Notification(Struct, frozen=True, kw_only=True):
    """A notification from a peer."""

    sender: str
    name: bytes
    content: bytes


class PeerStatus(Struct, frozen=True, kw_only=True):
    """A peer, and the transport of its newest data lane.

    `wanted` is the transport that should be used; if the two differ, `trouble` says why. `moved_bytes` counts what each
    transport carried. An `rdma` lane sends its first request over TCP. A `tcpx` lane uses TCP for small
    transfers, and for all of them while it has `trouble`.
    """

    name: str
    host: str
    port: int
    transport: str
    wanted: str
    trouble: str | None
    moved_bytes: dict[str, int]


class EndpointStatus(Struct, frozen=True, kw_only=True):
    """An endpoint's counts. A backing is what the transports keep for a range; registrations inside the range
    share it. `plugin` describes the network plugin of the transport `tcpx`; if it is None, `plugin_trouble` says why.
    """

    peers: tuple[PeerStatus, ...]
    registrations: int
    backings: int
    backings_made: int
    backings_shared: int
    adverts: int
    transfers: int
    plugin: str | None = None
    plugin_trouble: str | None = None


class Endpoint(Closeable):
    """A process's endpoint for transfers. Created by `weft.Endpoint()` or `Endpoint.listen`; a context manager."""

    def __init__(
        self, native: _native.Endpoint, *, name: str, incarnation: int, cluster_id: bytes, gpu: int | None = None
    ) -> None:
        self._native = native
        self._gpu = "" if gpu is None else str(gpu)
        native.set_gpu(self._gpu)
        self._logged: dict[str, str] = {}
        self._lock = threading.Lock()
        self.name = name
        self.incarnation = incarnation
        self.cluster_id = cluster_id

    def __repr__(self) -> str:
        host, port = self.address
        return f"<Endpoint {self.name!r} at {host}, port {port}>"

    @classmethod
    def listen(
        cls,
        *,
        secret: bytes,
        name: str | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
        cluster_id: bytes | None = None,
        congestion: str | None = None,
        connect_timeout: float | None = None,
        transport: str | None = None,
        gpu: int | None = None,
    ) -> Self:
        """Listen on `host`, on a free port by default.

        Only endpoints with the same secret, and the same `cluster_id` if any, can connect. `transport` restricts the
        endpoint to one of `TRANSPORTS`; by default the best that works is chosen for each peer. `gpu` is the number of
        the GPU whose memory it shares. The metadata names it, and peers that expect another one are refused. Raises
        `NotSupported` if there is no such GPU.
        """
        if gpu is not None:
            check_gpu(gpu)
        incarnation = secrets.randbits(63) | 1
        name = name or f"{socket.gethostname()}-{os.getpid()}-{incarnation & 0xFFFF:04x}"
        cluster = cluster_of(secret) if cluster_id is None else cluster_id
        native = _native.Endpoint(
            host=host,
            port_first=port,
            port_last=port,
            cluster_id=cluster,
            secret=secret,
            name=name,
            incarnation=incarnation,
            congestion=congestion,
            spin_us=TRANSFER_SPIN_US_MAX,
            connect_timeout_ms=milliseconds_of(connect_timeout, CONNECT_MS_MAX, "connect_timeout"),
            transport=_checked(transport),
        )
        endpoint = cls(native, name=name, incarnation=incarnation, cluster_id=cluster, gpu=gpu)
        if transport == "tcpx" and (trouble := endpoint.status().plugin_trouble) is not None:
            _log.warning("the transport tcpx falls back to TCP: %s", trouble)
        return endpoint

    @classmethod
    def caller(
        cls,
        *,
        secret: bytes,
        name: str,
        cluster_id: bytes,
        congestion: str | None = None,
        transport: str | None = None,
    ) -> Self:
        """Create an endpoint that does not listen. It only connects to others, and cannot advertise or receive."""
        incarnation = secrets.randbits(63) | 1
        native = _native.Endpoint(
            host="0.0.0.0",  # noqa: S104 - nothing is bound.
            port_first=0,
            port_last=0,
            cluster_id=cluster_id,
            secret=secret,
            name=name,
            incarnation=incarnation,
            congestion=congestion,
            spin_us=TRANSFER_SPIN_US_MAX,
            connect_timeout_ms=CONNECT_MS_MAX,
            transport=_checked(transport),
            listens=False,
        )
        return cls(native, name=name, incarnation=incarnation, cluster_id=cluster_id)

    @property
    def address(self) -> tuple[str, int]:
        """The listening address, with the actual port."""
        return self._native.host, self._native.port

    @property
    def metadata(self) -> bytes:
        """The serialized address that another process needs to connect. It contains no secret.

        If the endpoint listens on all addresses of the machine, it names the one for outgoing connections.
        """
        host, port = self.address
        return Metadata(host=reached_at(host), port=port, device=self._gpu).encode()

    def allocate(self, size_bytes: int) -> memoryview:
        """Allocate shared memory, which local peers can read without a system call, given an `Advert`.

        It is zeroed and backed by pages from the start, and stays allocated while a view or an array of it exists;
        `numpy.frombuffer` makes an array of it. Raises `NoMemory`.
        """
        if whole("size_bytes", size_bytes) <= 0:
            raise BadArgument(f"size_bytes is {size_bytes}, but must be at least 1")
        return memoryview(self._native.allocate(size_bytes))  # type: ignore[arg-type]  # It is a buffer.

    def register(self, thing: Any) -> Registration:
        """Register memory for remote access. It is pinned until the registration is released.

        Args:
            thing: A contiguous buffer, array or tensor.

        Raises:
            BadArgument: It is not a buffer, is not contiguous, or is empty.
            Closed: This endpoint was closed.

        >>> with weft.Endpoint() as endpoint, endpoint.register(np.zeros(512)) as memory:
        ...     memory.size_bytes
        4096
        """
        number, size_bytes = self._native.register(thing)
        return Registration(self._native, number, size_bytes)

    def register_address(self, base: int, size_bytes: int) -> Registration:
        """Register memory by its address; the caller must keep it mapped there."""
        return Registration(self._native, self._native.register_address(base, size_bytes), size_bytes)

    def connect(
        self,
        where: bytes | tuple[str, int],
        *,
        timeout: float | None = None,
        plainly: bool = False,
    ) -> Peer:
        """Connect to another endpoint, with the best transport that works.

        Args:
            where: Its `metadata`, or its host and port.
            timeout: How many seconds connecting may take.
            plainly: Use TCP until `Peer.switch_transport` is called.

        Raises:
            BadArgument: `where` is neither metadata nor an address.
            Unreachable: The other endpoint cannot be reached.
            WrongCluster: It belongs to another cluster, or has another secret.
            Closed: This endpoint was closed.

        >>> with weft.Endpoint(name="owner") as owner, weft.Endpoint() as other:
        ...     other.connect(owner.metadata).name
        'owner'
        """
        host, port, gpu = _address(where)
        timeout_ms = timeout_in_ms(timeout)
        native = self._native.connect(host, port, timeout_ms, plain=plainly)
        if gpu:
            self._compare_gpus(native, gpu, timeout_ms)
        return Peer(native) if plainly else self._log_transport(native)

    def accept(self, *, timeout: float, plainly: bool = False) -> Peer | None:
        """Wait for a peer to connect, and return the connection to it.

        Args:
            timeout: Return None after this many seconds. It is required.
            plainly: As for `connect`.

        Raises:
            BadArgument: No timeout is given.
            Unreachable: The peer is already gone, or cannot be reached from here. The next call returns the next one.
            Closed: This endpoint was closed.

        >>> with weft.Endpoint() as owner, weft.Endpoint(name="reader") as other:
        ...     peer = other.connect(owner.metadata)
        ...     owner.accept(timeout=10).name
        'reader'
        """
        native = self._native.accept(required_timeout_in_ms(timeout), plain=plainly)
        if native is None:
            return None
        return Peer(native) if plainly else self._log_transport(native)

    def use_rdma(self) -> RdmaRecord | None:
        """Start using this process's RDMA device, and return its RDMA address; None without a device.

        Raises NotSupported when the device cannot be used for lending.
        """
        if (record := self._native.use_rdma()) is None:
            return None
        queue_pair, lid, gid, packet_sequence = record
        return RdmaRecord(queue_pair=queue_pair, lid=lid, gid=gid, packet_sequence=packet_sequence)

    def drop_rdma(self) -> bool:
        """Stop using RDMA; transfers continue over TCP. Returns whether there was a device."""
        return self._native.drop_rdma()

    @property
    def rdma_trouble(self) -> str | None:
        """The RDMA device's error; None while it works, or without a device."""
        return self._native.rdma_trouble()

    def measure(self, host: str, port: int, *, timeout: float | None = None) -> tuple[float, str]:
        """Return the minimum RTT in microseconds and its latency class: fast, standard or slow.

        The RTT is measured over a separate connection.
        """
        rtt_us, tier, _ = self.survey(host, port, timeout=timeout)
        return rtt_us, tier

    def survey(self, host: str, port: int, *, timeout: float | None = None) -> tuple[float, str, Proximity]:
        """Like `measure`, but also return whether the peer runs on this machine as the same user."""
        rtt_us, tier, facts = self._native.measure(host, port, milliseconds_of(timeout, CONNECT_MS_MAX, "timeout"))
        return rtt_us, tier, proximity_of(facts)

    def notifications(self, *, timeout: float | None = None) -> list[Notification]:
        """Return all notifications that have arrived since the last call, oldest first.

        Args:
            timeout: How many seconds to wait if there is none. Default: 0.

        Raises:
            Closed: This endpoint was closed.

        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     sent = other.connect(owner.metadata).notify(b"done", b"block 7").wait()
        ...     [(one.name, one.content) for one in owner.notifications(timeout=10)]
        [(b'done', b'block 7')]
        """
        return [
            Notification(sender=sender, name=name, content=content)
            for sender, name, content in self._native.notifications(milliseconds_of(timeout, 0, "timeout"))
        ]

    def status(self) -> EndpointStatus:
        """Endpoint statistics, and the transport of each peer."""
        report: dict[str, Any] = self._native.status()
        peers = tuple(
            PeerStatus(
                name=name,
                host=host,
                port=port,
                transport=transport,
                wanted=wanted,
                trouble=trouble,
                moved_bytes=moved_bytes,
            )
            for name, host, port, transport, wanted, trouble, moved_bytes in report.pop("peers")
        )
        return EndpointStatus(peers=peers, **report)

    def counters(self) -> dict[str, int]:
        """Server counters: connections, bytes, and rejected requests by code."""
        return self._native.counters()

    def close(self) -> None:
        """Close the endpoint and its connections; in-flight transfers fail with `Closed`. Idempotent."""
        self._native.close()

    def _compare_gpus(self, native: _native.Peer, expected: str, timeout_ms: int | None) -> None:
        """Close the connection and raise if the peer shares another GPU than its metadata says."""
        try:
            native.ask(_TOPIC_GPU, f"{self._gpu}\0{expected}".encode(), timeout_ms)
        except WeftError:
            native.close()
            raise

    def _log_transport(self, native: _native.Peer) -> Peer:
        # Logged, because an unnoticed slow transport is hard to find.
        with self._lock:
            if self._logged.get(native.name) != native.transport:
                self._logged[native.name] = native.transport
                _log.info("%s is reached at %s:%d by %s", native.name, native.host, native.port, native.transport)
        return Peer(native)


def _address(where: bytes | tuple[str, int]) -> tuple[str, int, str]:
    """Address, port, and the GPU that is expected there ("" for none)."""
    if isinstance(where, bytes):
        metadata = Metadata.decode(where)
        return metadata.host, metadata.port, metadata.device
    match where:
        case (str() as host, int() as port):
            return host, port, ""
    raise BadArgument(f"an endpoint must be given as metadata or (host, port), not {where!r}")


def _checked(transport: str | None) -> str | None:
    if transport not in (None, *TRANSPORTS):
        raise BadArgument(f"transport must be one of {', '.join(TRANSPORTS)}, not {transport!r}")
    return transport
