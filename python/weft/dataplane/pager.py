"""The pager of the pager API: memory of the caller whose missing pages come from other nodes.

Each machine maps the same number of bytes and starts a pager over them. Nodes refer to pages by number, so the memory
may have different addresses on each machine. The pagers of a shared range agree on the owner of each page. An owner
that the program sets overrides that, in its own process:

    pager.set_owner(7, Remote(1))                 # page 7 lives on node 1
    memory[7 * 4096]                              # a remote fault: node 1 sends the page
"""

from typing import Self

from msgspec import Struct, structs

from weft._native import SharedRange as SharedRange
from weft._native import Window
from weft.dataplane.lender import Lender
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.stats import FaultStats, PageHeat
from weft.model.errors import Closed


class Unknown(Struct, frozen=True):
    """A result of `PagerHandle.get_owner`: the page has no owner. The first write claims it."""


class Local(Struct, frozen=True):
    """A result of `PagerHandle.get_owner`: this node owns the page."""


class Remote(Struct, frozen=True):
    """The owner of a page that another node serves, for `PagerHandle.get_owner` and `PagerHandle.set_owner`.

    Args:
        node_id: That node's number.

    >>> weft.Remote(1).node_id
    1
    """

    node_id: int


PageOwner = Unknown | Local | Remote


class Pager:
    """A running pager over one range of memory. Made by `Pager.claim`, ended by `stop`."""

    def __init__(self, window: Window, lender: Lender, *, node_id: int) -> None:
        self._window: Window | None = window
        self._lender = lender
        self._node_id = node_id

    @classmethod
    def claim(
        cls,
        *,
        base: int,
        size_bytes: int,
        node_id: int,
        lender: Lender,
        cluster_id: bytes,
        secret: bytes,
        incarnation: int,
        congestion: str | None = None,
        sharing: str = "off",
    ) -> Self:
        """Handle the faults of `size_bytes` bytes from the address `base`, and serve the pages to peers through
        `lender`.

        The range must consist of whole pages that stay mapped until `stop`. Pages that were already touched keep their
        content. Raises BadArgument for a range that cannot be claimed, and NotSupported if this kernel cannot
        page it. The pager owns the lender from here on, even if claiming fails. With `sharing`, faults wait
        until `shared_range` is joined.
        """
        try:
            window = Window.claim_memory(
                base=base,
                size_bytes=size_bytes,
                node_id=node_id,
                server=lender.server,
                cluster_id=cluster_id,
                secret=secret,
                name=str(node_id),
                incarnation=incarnation,
                congestion=congestion,
                sharing=sharing,
            )
        except BaseException:
            lender.close()
            raise
        return cls(window, lender, node_id=node_id)

    @property
    def node_id(self) -> int:
        """This node's number."""
        return self._node_id

    @property
    def port(self) -> int:
        """The port at which peers read this memory."""
        return self._lender.port

    def shared_range(self) -> SharedRange | None:
        """The range whose pages this pager shares."""
        return self._running().shared_range()

    def set_peer(self, node_id: int, host: str, port: int, rdma: RdmaRecord | None = None) -> None:
        """Set another node's address, and its device if pages should come by RDMA.

        The first fault that needs the node connects to it.
        """
        record = None if rdma is None else (rdma.queue_pair, rdma.lid, rdma.gid, rdma.packet_sequence)
        self._running().set_peer(str(node_id), host, port, record)

    def get_owner(self, page: int) -> PageOwner:
        """The owner of the page."""
        owner = self._running().owner(page)
        match owner:
            case "unknown":
                return Unknown()
            case "local":
                return Local()
            case _:
                return Remote(int(owner))

    def set_owner(self, page: int, owner: PageOwner) -> None:
        """Set the owner of a page that was not touched here yet."""
        match owner:
            case Remote(node_id):
                self._running().set_owner(page, str(node_id))
            case Local():
                self._running().set_owner(page, str(self._node_id))
            case Unknown():
                self._running().set_owner(page, None)

    def claim_page(self, page: int) -> bool:
        """Claim a page without an owner; False when it has one."""
        return self._running().claim(page)

    def page_count(self) -> int:
        """How many pages have a known owner."""
        return self._running().page_count()

    def stats(self) -> FaultStats:
        """Fault statistics."""
        stats, shared = FaultStats.from_native(self._running().stats()), self.shared_range()
        hot_pages = tuple(
            PageHeat(page=page, remote_faults=faults, owner_changes=changes, owner=owner)
            for page, faults, changes, owner in (shared.hottest() if shared else ())
        )
        return structs.replace(stats, hot_pages=hot_pages)

    def fetch_scattered(self) -> None:
        """Before leaving the range, fetch the remote pages that `stop` could not make raise SIGBUS."""
        self._running().fetch_scattered()

    def stop(self) -> None:
        """End the fault threads and stop serving peers. Stopping twice is harmless.

        Pages that are already here stay. Touching a page of another node that was never fetched is SIGBUS from then on.
        Pages without an owner become ordinary memory and read as zeros.
        """
        window, self._window = self._window, None
        if window is not None:
            try:
                window.close()
            finally:
                self._lender.close()

    def _running(self) -> Window:
        if self._window is None:
            raise Closed(f"the pager of node {self._node_id} was stopped")
        return self._window
