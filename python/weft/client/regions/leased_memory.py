"""What keeps a lease valid needs of the memory that uses it: that of this process, or of another one."""

from collections.abc import Sequence
from typing import Protocol

from weft.client.regions.region_transports import Lender
from weft.dataplane.rdma import RdmaRecord

Extents = Sequence[tuple[int, str, int]]
"""Extents by index, each with a lender and its incarnation."""
Bands = Sequence[tuple[int, int, Extents]]
"""For each band its first stripe, its number of stripes, and its extents."""


class FollowedMemory(Protocol):
    """Memory whose pages are at a region's lenders. `weft.dataplane.RegionMemory` explains each method."""

    @property
    def region(self) -> str:
        """The region's name."""

    @property
    def closed(self) -> bool:
        """Whether it has ended."""

    @property
    def is_settled(self) -> bool:
        """Whether nothing uses an earlier layout any more."""

    def renew_grant(self, grant: bytes) -> None:
        """Use a new grant."""

    def set_peer(self, node_id: str, host: str, port: int, rdma: RdmaRecord | None = None) -> None:
        """Use a lender's new address."""

    def set_layout(self, bands: Bands, replicas: Extents, copies: Extents, lenders: Sequence[Lender]) -> None:
        """Use another layout of the region from now on."""

    def reads(self) -> list[tuple[int, int, int]]:
        """The reads of each extent."""

    def take_failing(self) -> bool:
        """Whether all known lenders of a page have failed since the last call."""

    def take_refusing(self) -> list[str]:
        """The lenders that did not take pages since the last call."""
