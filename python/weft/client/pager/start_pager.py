"""`start_pager`: starts the pager API's pager and connects it to the coordinator.

It handles the faults of a range of memory, registers the address at which this node serves its pages, learns the
addresses of its peers, and joins their shared range. A thread keeps asking for peers that join later, so no fault waits
for the coordinator. It also sends the node's heartbeats, which report the faults.
"""

import atexit
import contextlib
import ctypes
import logging
import math
import mmap
import os
import secrets
import socket
import time
import warnings
from collections.abc import Buffer
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import urlsplit

from weft import config
from weft.api.client.coordinator_api import endpoint_records
from weft.api.heartbeat import BEAT_WAIT_MS, BeatBody, Observations
from weft.api.nodes import NodeBody
from weft.api.ranges import JoinRangeBody
from weft.client.cluster import Cluster, connect
from weft.client.connection.announced_address import choose_addresses
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.security import rdma_choice
from weft.client.pager.shared_range import RangeMember, Sharing, SharingChoice, check_vacant
from weft.client.regions import worker_exit
from weft.client.regions.region_transports import LenderTransports
from weft.client.regions.undetached_attachments import report_loss
from weft.dataplane.lender import Lender
from weft.dataplane.pager import PageOwner, Pager, Remote
from weft.dataplane.rdma import OFF, RDMA_CHECK_MS, RdmaRecord, prepare_rdma, report_rdma
from weft.dataplane.stats import FaultStats
from weft.model.constants import PAGE_BYTES, PORT_FIRST, PORT_LAST
from weft.model.errors import (
    BadArgument,
    IncarnationRetired,
    Misconfigured,
    NodeExists,
    NodeNotFound,
    NotSupported,
    TimedOut,
    WeftError,
)
from weft.model.ids import Incarnation, format_incarnation
from weft.runtime.periodic import PeriodicTasks

if TYPE_CHECKING:
    from numpy.typing import NDArray

_log = logging.getLogger(__name__)

# Peers are looked up after this pause, which grows while peers are missing; the longest one applies once all are known.
_REFRESH_FIRST_S = 0.1
_REFRESH_S = 5.0
# Deadline of a heartbeat. The last one is sent by `stop`, which the program waits for.
_BEAT_S = 1.0


class _Running:
    """A key of a weak dictionary."""


class PagerHandle:
    """A running pager. Stop it with `stop` or a `with` block."""

    def __init__(
        self,
        pager: Pager,
        lender: Lender,
        cluster: Cluster,
        memory: "_Memory",
        *,
        host: str,
        total_nodes: int,
        incarnation: int,
        choice: SharingChoice,
    ) -> None:
        self._pager = pager
        self._lender = lender
        self._cluster = cluster
        self._memory = memory
        self._host = host
        self._incarnation = format_incarnation(Incarnation(incarnation))
        self._choice = choice
        self._member: RangeMember | None = None
        self._total_nodes = total_nodes
        self._sought_s: dict[int, float] = {}
        self._is_retired = False
        self._has_joined = False
        self._is_stopped = False
        # It lives until `stop`, and so does the hook for workers, which exit without `atexit`.
        self._running: _Running | None = _Running()
        self._process_id = os.getpid()
        _, only = transport_settings()
        self._transports = LenderTransports("", str(pager.node_id), only=only)
        self._rdma_choice = rdma_choice(os.environ) if only in (None, "rdma") else OFF
        self._rdma: RdmaRecord | None = None
        self._searched_s = -math.inf
        self._is_registered = False
        self._known: dict[str, tuple[str, int, RdmaRecord | None]] = {}
        self._refresh_s = _REFRESH_FIRST_S
        self._refresher = PeriodicTasks(f"weft pager of node {pager.node_id}", [self._refresh, self._beat])

    def __repr__(self) -> str:
        state = (
            "stopped" if self._is_stopped else f"at {config.join_address(self._host, self.port)}, peers {self.peers}"
        )
        return f"<PagerHandle of node {self.node_id}: {self._memory.size_bytes // PAGE_BYTES} pages, {state}>"

    @property
    def offset_bytes(self) -> int:
        """The offset of page 0 in `base`. It is 0 unless that begins inside a page."""
        return self._memory.offset_bytes

    @property
    def node_id(self) -> int:
        """This node's numeric ID."""
        return self._pager.node_id

    @property
    def port(self) -> int:
        """The port that serves this node's pages to peers."""
        return self._pager.port

    @property
    def peers(self) -> list[int]:
        """The IDs of the peers discovered so far."""
        return sorted(int(node_id) for node_id in self._known)

    def stats(self) -> FaultStats:
        """Fault statistics, with the pager API's names and definitions.

        Raises:
            Closed: The pager was stopped.

        >>> import mmap
        >>> with weft.start_pager(mmap.mmap(-1, 8192), 8192, 0, 1) as pager:
        ...     pager.stats().remote_faults
        0
        """
        return self._pager.stats()

    def get_owner(self, page: int) -> PageOwner:
        """The owner of a page: Unknown(), Local() or Remote(node).

        Args:
            page: The page's number, from 0.

        Raises:
            OutOfRange: The page is outside the memory.
            TimedOut: Another pager of the range has not responded.
            Closed: The pager was stopped.

        >>> import mmap
        >>> with weft.start_pager(mmap.mmap(-1, 8192), 8192, 0, 1) as pager:
        ...     pager.get_owner(1)
        Unknown()
        """
        return self._pager.get_owner(page)

    def set_owner(self, page: int, owner: PageOwner) -> None:
        """Name the owner of a page. A coherent range needs no such call, and only checks it or claims the page.

        In the other modes, this process fetches the page from that node, unless it has accessed it already.

        Args:
            page: The page's number, from 0.
            owner: `Remote(node_id)`, `Local()` or `Unknown()`.

        Raises:
            OutOfRange: The page is outside the memory.
            BadArgument: In a coherent range, the page has another owner, or that node does not join within 5 s.
            TimedOut: Another pager of the range has not responded.
            Closed: The pager was stopped.

        >>> import mmap
        >>> ours, theirs = mmap.mmap(-1, 8192), mmap.mmap(-1, 8192)
        >>> theirs[:5] = b"hello"
        >>> with weft.start_pager(theirs, 8192, 1, 2), weft.start_pager(ours, 8192, 0, 2) as pager:
        ...     pager.set_owner(0, weft.Remote(1))
        ...     ours[:5]
        b'hello'
        """
        self._pager.set_owner(page, owner)
        if isinstance(owner, Remote) and str(owner.node_id) not in self._known:
            self._seek(owner.node_id)

    def claim_page(self, page: int) -> bool:
        """Claim an unowned page for this node; returns False if any node of the range owns it already."""
        return self._pager.claim_page(page)

    def page_count(self) -> int:
        """The number of pages that this process has touched, claimed or set an owner for."""
        return self._pager.page_count()

    def learn_peers(self) -> None:
        """Fetch the peers' addresses from the coordinator. Raises request errors."""
        records = endpoint_records(self._cluster.endpoints().endpoints)
        for node_id, host, port, offered in self._transports.lenders(records):
            route = (host, port, None if self._rdma is None else offered)
            # Pager nodes have numbers. A node with a name is an agent, which lends extents and has no pager.
            if node_id.isdecimal() and int(node_id) != self.node_id and self._known.get(node_id) != route:
                self._pager.set_peer(int(node_id), *route)
                self._known[node_id] = route

    def start(self) -> None:
        """Register this node, discover its peers, join their range, and watch for new ones."""
        shared = self._pager.shared_range() if self._choice.mode != "off" else None
        if shared is not None:
            # Before registering, which replaces the address of a running pager.
            check_vacant(self._cluster, shared, self._application())
        self._check_rdma()
        # First, because the heartbeat of a new process removes the RDMA half of its node's record.
        self._beat()
        try:
            try:
                self._register()
            except NodeNotFound:
                self._join()
            self.learn_peers()
            if shared is not None:
                self._member = RangeMember.join(self._cluster, shared, self._application())
        except BaseException:
            self._leave()
            raise
        self._refresher.start()
        # A program may end without `stop`. It leaves its range and the cluster then.
        atexit.register(self._exit)
        worker_exit.remember(self._running, self._exit)

    def stop(self) -> None:
        """Stop the pager and stop serving peers, as the end of a `with` block does. Stopping twice is harmless.

        Pages that only this node has are handed to one that stays, so no thread may use the memory meanwhile.
        If `start_pager` added this node to the cluster, the node leaves it.

        Raises:
            TimedOut: No node has taken the pages within `WEFT_PAGER_OUTAGE_TIMEOUT`. The pager has stopped.

        >>> import mmap
        >>> pager = weft.start_pager(mmap.mmap(-1, 8192), 8192, 0, 1)
        >>> pager.stop()
        >>> pager
        <PagerHandle of node 0: 2 pages, stopped>
        """
        if self._is_stopped:
            return
        self._is_stopped = True
        atexit.unregister(self._exit)
        self._running = None
        with contextlib.ExitStack() as steps:  # In reverse order, and each even if an earlier one fails.
            steps.callback(self._cluster.close)
            steps.callback(self._memory.release)
            steps.callback(self._pager.stop)
            steps.callback(self._leave)
            steps.callback(self._refresher.stop)
            self._pager.fetch_scattered()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _check_rdma(self) -> None:
        """Stop using a device that has failed, and now and then look for a new one."""
        for sentence in dict.fromkeys((report_rdma() or {}).get("said", ())):
            _log.info("node %d: %s", self.node_id, sentence)
        if (trouble := self._lender.rdma_trouble) is not None:
            _log.warning("node %d falls back to TCP: %s", self.node_id, trouble)
            self._lender.drop_rdma()
            self._rdma, self._is_registered = None, False
        elif self._rdma is None and time.monotonic() - self._searched_s >= RDMA_CHECK_MS / 1_000:
            self._searched_s = time.monotonic()
            if prepare_rdma(self._rdma_choice).device is not None:
                with contextlib.suppress(NotSupported):  # The device gives this process no queue pair.
                    self._rdma, self._is_registered = self._lender.lend_rdma(), False

    def _join(self) -> None:
        """Add this node to the cluster. It adds no CPUs or memory, which its machine's `weft node` already counts."""
        body = NodeBody(
            node_id=self.node_id,
            hostname=socket.gethostname(),
            ip_address=self._host,
            cpu_count=0,
            memory_mb=0,
            status="active",
        )
        with contextlib.suppress(NodeExists):
            self._cluster.ask(self._cluster.coordinator.join(body))
            self._has_joined = True
        self._beat()
        self._register()

    def _application(self) -> JoinRangeBody:
        return JoinRangeBody(
            name=self._choice.name,
            size_bytes=self._memory.size_bytes,
            total_nodes=self._total_nodes,
            node_id=self.node_id,
            incarnation=self._incarnation,
            host=self._host,
            port=self.port,
        )

    def _seek(self, node_id: int) -> None:
        """Look up a peer that may just have started. Its fault cannot, because that thread may hold the GIL."""
        if node_id != self.node_id and time.monotonic() - self._sought_s.get(node_id, -math.inf) >= _REFRESH_FIRST_S:
            with contextlib.suppress(WeftError):
                self.learn_peers()
            self._sought_s[node_id] = time.monotonic()

    def _exit(self) -> None:
        if os.getpid() == self._process_id:
            self._refresher.stop()
            try:
                self._leave()
            except TimedOut as error:
                report_loss(str(error))

    def _leave(self) -> None:
        """Leave the range, and remove the node that `_join` added, unless another process has taken over its number."""
        if os.getpid() != self._process_id:
            return  # They are the parent's.
        member, self._member = self._member, None
        try:
            if member is not None:
                member.leave()
        finally:
            self._leave_cluster()

    def _leave_cluster(self) -> None:
        # It reports the last faults, and finds out whether the number is still this pager's.
        self._beat()
        has_joined, self._has_joined = self._has_joined, False
        if has_joined and not self._is_retired:
            with contextlib.suppress(WeftError):
                self._cluster.ask(self._cluster.coordinator.leave(str(self.node_id), _BEAT_S))

    def _register(self) -> None:
        """Register the address and the device, if the coordinator does not have them yet."""
        if not self._is_registered:
            coordinator = self._cluster.coordinator
            self._cluster.ask(coordinator.publish_endpoint(str(self.node_id), self._host, self.port, self._rdma))
            self._is_registered = True

    def _refresh(self) -> float | None:
        try:
            self._check_rdma()
            self._register()
            self.learn_peers()
            if (member := self._member) is not None:
                member.refresh()
        except WeftError as failure:
            _log.info("peers could not be looked up: %s", failure)
        complete = len(self._known) >= self._total_nodes - 1
        self._refresh_s = _REFRESH_S if complete else min(2 * self._refresh_s, _REFRESH_S)
        return self._refresh_s

    def _beat(self) -> float | None:
        """Report the faults, and return the pause before the next report.

        What if a `weft node` runs under this number? Its heartbeats go on, and the coordinator refuses these.
        """
        if self._is_retired:
            return None
        try:
            stats = self._pager.stats()
            counters = {
                "local_faults": stats.local_faults,
                "remote_faults": stats.remote_faults,
                "remote_fault_us_sum": stats.remote_fault_us_sum,
            }
            member = self._member
            observations = Observations(counters=counters, hot_pages=list(member.hot_pages() if member else ()))
            body = BeatBody(incarnation=self._incarnation, generation=0, observations=observations)
            reply = self._cluster.ask(self._cluster.coordinator.beat(str(self.node_id), body, _BEAT_S))
        except IncarnationRetired as retired:
            _log.warning("the faults of node %d are not reported: %s", self.node_id, retired)
            self._is_retired = True
            return None
        except WeftError as failure:
            _log.info("the faults of node %d could not be reported: %s", self.node_id, failure)
            return BEAT_WAIT_MS / 1_000
        return max(BEAT_WAIT_MS, reply.next_wait_ms) / 1_000


class _Memory:
    """The whole pages of what a program gave. Until `release`, its owner can neither free nor move them."""

    def __init__(self, given: Any, size_bytes: int, mode: Sharing) -> None:
        self._view: memoryview | None = None
        self.offset_bytes = 0
        if isinstance(given, int):
            self.base, self.size_bytes = given, size_bytes
            return
        try:
            self._take_pages(given, size_bytes, mode)
        except BaseException:
            # The traceback keeps this object, and an mmap with a view cannot be closed.
            self.release()
            raise

    def _take_pages(self, given: Any, size_bytes: int, mode: Sharing) -> None:
        try:
            self._view = memoryview(given).cast("B")
            address = ctypes.addressof(ctypes.c_char.from_buffer(self._view))
        except (TypeError, ValueError) as error:
            raise BadArgument(
                f"base must be an address, or contiguous writable memory such as an mmap: {error}"
            ) from error
        if not 0 < size_bytes <= len(self._view):
            raise BadArgument(f"size_bytes is {size_bytes}, and the memory has {len(self._view)} bytes")
        if mode == "coherent" and isinstance(given, mmap.mmap) and size_bytes == len(self._view):
            size_bytes += -size_bytes % PAGE_BYTES  # A mapping has the rest of its last page too.
        self.offset_bytes = -address % PAGE_BYTES
        self.base, self.size_bytes = (
            address + self.offset_bytes,
            (size_bytes - self.offset_bytes) // PAGE_BYTES * PAGE_BYTES,
        )
        if self.size_bytes <= 0:
            raise BadArgument(
                f"these {size_bytes} bytes contain no whole page; make the memory with mmap.mmap(-1, size)"
            )
        if self.size_bytes < size_bytes and mode == "coherent":
            raise BadArgument(
                f"the memory must begin and end at a multiple of {PAGE_BYTES} bytes, or its elements would differ "
                "between nodes; allocate it with mmap.mmap(-1, size) and use np.frombuffer, or give up coherence with "
                'sharing="first-touch" or "off" (WEFT_PAGER_SHARING)'
            )
        if self.size_bytes < size_bytes:
            warnings.warn(
                f"only whole pages are shared: bytes {self.offset_bytes} to {self.offset_bytes + self.size_bytes} "
                "of this memory. An array over mmap.mmap(-1, size) begins at a page on every machine",
                stacklevel=4,
            )

    def release(self) -> None:
        if self._view is not None:
            self._view.release()


def start_pager(
    base: "int | Buffer | NDArray[Any]",
    size_bytes: int,
    node_id: int,
    total_nodes: int,
    coordinator_url: str | None = None,
    *,
    host: str | None = None,
    port_first: int = PORT_FIRST,
    port_last: int = PORT_LAST,
    secret: str | bytes | None = None,
    sharing: Sharing | None = None,
    name: str | None = None,
) -> PagerHandle:
    """Handle the page faults of a memory range, and register this node's endpoint. An error leaves nothing running.

    Pagers with the same `name`, `size_bytes` and `total_nodes` share their pages: every read sees the last write.

    Args:
        base: An anonymous mmap, an array over one, or an address. A `MAP_SHARED` mapping becomes private.
        size_bytes: How many bytes of `base` to page: all of an mmap, or whole pages of 4 KiB.
        node_id: This node's number, from 0. A node that is not in the cluster joins it until the pager stops.
        total_nodes: The number of nodes.
        coordinator_url: Default: as for `connect`.
        host: The address to listen on and to announce. Default: the one that reaches the coordinator.
        port_first: The first port to try.
        port_last: The last port to try.
        secret: The cluster secret. Default: as for `connect`.
        sharing: With `"coherent"`, a write invalidates all other copies. With `"first-touch"`, a node's first touch
            fetches a private copy, which misses later writes. With `"off"`, only `set_owner` fetches pages. Default:
            `WEFT_PAGER_SHARING`, or `"coherent"`.
        name: Separates the ranges of different programs or buffers. Default: `WEFT_PAGER_RANGE`, or `"default"`.

    Raises:
        BadArgument: `node_id` is out of range, the memory is unsuitable, the range uses another mode, or a running
            pager has this `node_id` in it.
        TimedOut: Another pager of the range does not respond.
        ClusterNotFound: There is no cluster yet.
        Unreachable: The coordinator cannot be reached.
        NotSupported: This kernel cannot page the memory, or over 64 nodes would share it.

    >>> import mmap
    >>> with weft.start_pager(mmap.mmap(-1, 8192), 8192, node_id=0, total_nodes=1) as pager:
    ...     pager.claim_page(1), pager.get_owner(1)
    (True, Local())
    """
    if not 0 <= node_id < total_nodes:
        raise BadArgument(f"there is no node {node_id}: {total_nodes} nodes are numbered from 0")
    choice = SharingChoice.read(sharing, name, total_nodes)
    with contextlib.ExitStack() as undo:
        memory = _Memory(base, size_bytes, choice.mode)
        undo.callback(memory.release)
        cluster = undo.enter_context(connect(coordinator_url, secret=secret))
        listen_host, host = (host, host) if host else _default_addresses(cluster.url)
        incarnation = secrets.randbits(63) + 1
        pager, lender = _serve(memory, cluster, node_id, incarnation, choice.mode, (listen_host, port_first, port_last))
        undo.callback(pager.stop)
        handle = PagerHandle(
            pager, lender, cluster, memory, host=host, total_nodes=total_nodes, incarnation=incarnation, choice=choice
        )
        handle.start()
        undo.pop_all()
    return handle


def _serve(
    memory: _Memory, cluster: Cluster, node_id: int, incarnation: int, sharing: Sharing, ports: tuple[str, int, int]
) -> tuple[Pager, Lender]:
    """Handle the faults of `memory`, and serve its pages at a host's first free port of a range."""
    cluster_id, (host, port_first, port_last) = cluster.ask(cluster.coordinator.cluster_id()), ports
    lender = Lender.listen(
        host=host,
        port_first=port_first,
        port_last=port_last,
        cluster_id=cluster_id,
        secret=cluster.secret,
        name=str(node_id),
        incarnation=incarnation,
    )
    pager = Pager.claim(
        base=memory.base,
        size_bytes=memory.size_bytes,
        node_id=node_id,
        lender=lender,
        cluster_id=cluster_id,
        secret=cluster.secret,
        incarnation=incarnation,
        sharing=sharing,
    )
    return pager, lender


def _default_addresses(url: str) -> tuple[str, str]:
    """The address to bind, and the one to announce.

    The first machine of a `weft up` cluster reaches its coordinator over loopback, which peers cannot use. There, the
    pager has the addresses of that machine's node.
    """
    host = _address_towards(url)
    if config.is_loopback(host):
        with contextlib.suppress(Misconfigured):
            machine = config.read_machine(config.data_directory(os.environ))
            if machine is not None and machine.coordinator is None and machine.port == urlsplit(url).port:
                return choose_addresses(machine.url, machine.host, None if machine.host else config.every_address())[:2]
    return host, host


def _address_towards(url: str) -> str:
    coordinator = urlsplit(url).hostname or "localhost"
    return "127.0.0.1" if config.is_loopback(coordinator) else config.route_from(coordinator)
