"""`start_pager`: starts the pager API's pager and connects it to the coordinator.

It handles the faults of a range of memory, registers the address at which this node serves its pages, and learns the
addresses of its peers. A thread keeps asking for peers that join later, so no fault waits for the coordinator. It also
sends the node's heartbeats, which report the faults.
"""

import logging
import secrets
from types import TracebackType
from typing import Self

from weft.api.heartbeat import BEAT_WAIT_MS, BeatBody, Observations
from weft.client.cluster import Cluster, connect
from weft.client.periodic import PeriodicTasks
from weft.coordinator_client.coordinator_api import addresses
from weft.dataplane import FaultStats, Lender, PageOwner, Pager
from weft.model.constants import PORT_FIRST, PORT_LAST
from weft.model.errors import BadArgument, IncarnationRetired, WeftError
from weft.model.ids import Incarnation, spell_incarnation

_log = logging.getLogger(__name__)

# Peers are looked up after this pause, which grows while peers are missing; the longest one applies once all are known.
_REFRESH_FIRST_S = 0.1
_REFRESH_S = 5.0
# Deadline of a heartbeat. The last one is sent by `stop`, which the program waits for.
_BEAT_S = 1.0


class PagerHandle:
    """A running pager. `stop` ends it, and so does leaving its `with` block."""

    def __init__(self, pager: Pager, cluster: Cluster, total_nodes: int, incarnation: int) -> None:
        self._pager = pager
        self._cluster = cluster
        self._incarnation = spell_incarnation(Incarnation(incarnation))
        self._is_retired = False
        self._known: dict[str, tuple[str, int]] = {}
        self._peers_expected = max(0, total_nodes - 1)
        self._refresh_s = _REFRESH_FIRST_S
        self._refresher = PeriodicTasks(f"weft pager of node {pager.node_id}", [self._refresh, self._beat])

    @property
    def node_id(self) -> int:
        """This node's number."""
        return self._pager.node_id

    @property
    def port(self) -> int:
        """The port at which peers read this node's pages."""
        return self._pager.port

    @property
    def peers(self) -> list[int]:
        """The nodes known so far."""
        return sorted(int(node_id) for node_id in self._known)

    def stats(self) -> FaultStats:
        """Fault statistics, with the pager API's names and definitions."""
        return self._pager.stats()

    def get_owner(self, page: int) -> PageOwner:
        """The owner of a page: Unknown(), Local() or Remote(node)."""
        return self._pager.get_owner(page)

    def set_owner(self, page: int, owner: PageOwner) -> None:
        """Set the owner of a page that was not touched here yet."""
        self._pager.set_owner(page, owner)

    def claim_page(self, page: int) -> bool:
        """Claim a page without an owner; False when it has one."""
        return self._pager.claim_page(page)

    def page_count(self) -> int:
        """How many pages have a known owner."""
        return self._pager.page_count()

    def learn_peers(self) -> None:
        """Fetch the peers' addresses from the coordinator. Raises request errors."""
        for node_id, host, port in addresses(self._cluster.endpoints(), without=str(self._pager.node_id)):
            # Pager nodes have numbers. A node with a name is an agent, which lends extents and has no pager.
            if node_id.isdigit() and self._known.get(node_id) != (host, port):
                self._pager.set_peer(int(node_id), host, port)
                self._known[node_id] = (host, port)

    def start(self) -> None:
        """Start looking for nodes that join later."""
        self._refresher.start()

    def stop(self) -> None:
        """Stop the pager and stop serving peers. Stopping twice is harmless."""
        self._refresher.stop()
        self._beat()
        self._pager.stop()
        self._cluster.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def _refresh(self) -> float | None:
        try:
            self.learn_peers()
        except WeftError as failure:
            _log.info("peers could not be looked up: %s", failure)
        complete = len(self._known) >= self._peers_expected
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
            body = BeatBody(incarnation=self._incarnation, generation=0, observations=Observations(counters=counters))
            reply = self._cluster.ask(self._cluster.coordinator.beat(str(self.node_id), body, _BEAT_S))
        except IncarnationRetired as retired:
            _log.warning("the faults of node %d are not reported: %s", self.node_id, retired)
            self._is_retired = True
            return None
        except WeftError as failure:
            _log.info("the faults of node %d could not be reported: %s", self.node_id, failure)
            return BEAT_WAIT_MS / 1_000
        return max(BEAT_WAIT_MS, reply.next_wait_ms) / 1_000


def start_pager(
    base: int,
    size_bytes: int,
    node_id: int,
    total_nodes: int,
    coordinator_url: str | None = None,
    *,
    host: str = "127.0.0.1",
    port_first: int = PORT_FIRST,
    port_last: int = PORT_LAST,
    secret: str | bytes | None = None,
) -> PagerHandle:
    """Start a pager over `size_bytes` bytes of memory at the address `base`, as node `node_id` of `total_nodes`.

    The node must be in the cluster already (POST /cluster or POST /nodes). This call registers its endpoint, at `host`
    and the first free port of the range. Raises NodeNotFound or ClusterNotFound when the node is missing, Unreachable
    without a coordinator, and NoPrivilege without the right to userfaultfd. After an error nothing is left running.
    """
    if not 0 <= node_id < total_nodes:
        raise BadArgument(f"there is no node {node_id}: {total_nodes} nodes are numbered from 0")
    cluster = connect(coordinator_url, secret=secret)
    try:
        cluster_id = bytes.fromhex(cluster.ask(cluster.coordinator.cluster(members=False)).cluster_id)
        incarnation = secrets.randbits(63) + 1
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
            base=base,
            size_bytes=size_bytes,
            node_id=node_id,
            lender=lender,
            cluster_id=cluster_id,
            secret=cluster.secret,
            incarnation=incarnation,
        )
    except BaseException:
        cluster.close()
        raise
    handle = PagerHandle(pager, cluster, total_nodes, incarnation)
    try:
        cluster.ask(cluster.coordinator.register_endpoint(str(node_id), host, pager.port))
        handle.learn_peers()
    except BaseException:
        handle.stop()
        raise
    handle.start()
    return handle
