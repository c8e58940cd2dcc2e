"""A temporary region that the pager of `weft run` fills with the pages of other processes.

The pager knows nothing of a coordinator. This side keeps the lease, and sends the pager what it needs through `say`.
"""

import os
import secrets
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from weft import config
from weft.api.client.coordinator_api import endpoint_records
from weft.api.regions import AttachmentOpenedBody, CompressedUse, FaultsBody, JobUse, RegionInfo
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.client.regions.coordinator_lease import CoordinatorLease
from weft.client.regions.holder_lock import HolderLock, region_key
from weft.client.regions.lease_renewal import start_renewal
from weft.client.regions.leased_memory import Bands, Extents
from weft.client.regions.region_layout import bands_of, copies_of, replicas_of
from weft.client.regions.region_transports import Lender
from weft.client.regions.temporary_regions import with_space
from weft.client.regions.undetached_attachments import release_lease
from weft.dataplane.rdma import RdmaRecord
from weft.model.errors import CapacityExceeded, LenderSilent, QuotaExceeded
from weft.runtime.periodic import PeriodicTasks

Say = Callable[[str, Mapping[str, Any]], None]
"""Sends a message of this name to the pager."""

_RELEASE_TIMEOUT_S: Final = 5.0
_PLANNED_WAIT_MS: Final = 1_000


class RemoteRegion:
    """The region's memory, as its lease sees it: it passes on what the lease's thread learns."""

    def __init__(
        self,
        session: Session,
        name: str,
        size_bytes: int,
        *,
        replicas: int,
        say: Say,
        job: Callable[[], JobUse] | None = None,
    ) -> None:
        """Make the region. Raises as `Region.attach` does. The result of `job` is sent with each report."""
        self.region = name
        self.closed = False
        self._sent_layouts = self._settled_layouts = 0
        self._faults = FaultsBody()
        self._refusing: set[str] = set()
        self._is_failing = False
        self._number, self._say = 0, say
        self._renewal: PeriodicTasks | None = None
        opened, self._lock = _make_region(session, name, size_bytes, replicas)
        self.size_bytes = opened.region.size_bytes
        self._lease = CoordinatorLease(session, opened, transport_settings()[1])
        self._lease.faults = lambda: msgspec.structs.replace(self._faults, job=job() if job else msgspec.UNSET)
        lenders = self._lease.transports.lenders(prefer_loopback(endpoint_records(opened.endpoints)))
        cluster_id = session.ask(session.coordinator.cluster_id())
        tls = config.read_tls(os.environ)
        self._lenders = lenders
        self._info = {
            "size_bytes": self.size_bytes,
            "cluster_id": list(cluster_id),
            "secret": list(session.secret),
            "holder": session.holder,
            "incarnation": secrets.randbits(63) + 1,
            "grant": list(opened.grant),
            "region": _region(
                bands_of(opened.region.layout),
                replicas_of(opened.region.layout),
                copies_of(opened.region.layout),
                lenders,
            ),
            "tls": tls
            and {
                "authority": tls.authority.decode(),
                "certificate": tls.certificate.decode(),
                "key": tls.key.decode(),
            },
        }

    def start(self, number: int) -> None:
        """Give the region to the pager, which knows it by this number, and keep its lease."""
        self._number = number
        self._renewal = start_renewal(self, self._lease, self._lenders)
        self._say("region", self._info)

    def report(self, use: Mapping[str, int], local_bytes: int) -> None:
        """Take what the lease's thread reports next: the memory of the whole job, with one of its regions."""
        compressed = CompressedUse(
            size_bytes=use["compressed_bytes"],
            memory_bytes=use["compressed_memory_bytes"],
            away_bytes=use["away_bytes"],
            faults=use["compressed_faults"],
        )
        counts = (use["compressed_faults"], use["remote_faults"], use["remote_fault_us"])
        self._faults = FaultsBody(*counts, local_bytes, use["here_bytes"], use["evicted_pages"], compressed=compressed)

    @property
    def is_settled(self) -> bool:
        """Whether the pager uses the last layout, and no earlier one. Its reports may cross a new layout."""
        return self._settled_layouts == self._sent_layouts

    def note_state(self, *, layouts: int, is_settled: bool, is_failing: bool, refusing: Sequence[str]) -> None:
        """Take what the pager says about the region, after it has taken so many `layouts`."""
        if is_settled:
            self._settled_layouts = layouts
        self._is_failing |= is_failing
        self._refusing.update(refusing)

    def end(self) -> None:
        """Release the lease. The region ends with it."""
        self.closed = True
        if self._renewal is not None:
            self._renewal.stop()
        release_lease(self._lease, self._lock, _RELEASE_TIMEOUT_S)

    def renew_grant(self, grant: bytes) -> None:
        """Pass a new grant on."""
        self._say("grant", {"number": self._number, "grant": list(grant)})

    def set_peer(self, node_id: str, host: str, port: int, rdma: RdmaRecord | None = None) -> None:
        """Pass a lender's new address on."""
        for lender in _lenders([(node_id, host, port, rdma)]):
            self._say("address", {"number": self._number, "lender": lender})

    def set_layout(self, bands: Bands, replicas: Extents, copies: Extents, lenders: Sequence[Lender]) -> None:
        """Pass another layout on. It is in use once the pager says so."""
        self._sent_layouts += 1
        self._say("layout", {"number": self._number, "region": _region(bands, replicas, copies, lenders)})

    def reads(self) -> list[tuple[int, int, int]]:
        """Unknown here: extents of such a region do not move to where they are read."""
        return []

    def take_failing(self) -> bool:
        """Whether all known lenders of a page have failed since the last call."""
        is_failing, self._is_failing = self._is_failing, False
        return is_failing

    def take_refusing(self) -> list[str]:
        """The lenders that did not take pages since the last call."""
        refusing, self._refusing = self._refusing, set()
        return sorted(refusing)


def _make_region(
    session: Session, name: str, size_bytes: int, replicas: int
) -> tuple[AttachmentOpenedBody, HolderLock]:
    """Make and attach a temporary region.

    What if the coordinator carries out a request, and its answer is lost? Then the lock of the region's name is
    abandoned, which shows that no program has the region.
    """
    coordinator, making = session.coordinator, HolderLock(region_key(name))

    def plan() -> RegionInfo:
        here = socket.gethostname()
        return session.ask(coordinator.plan_region(name, size_bytes, replicas=replicas, temporary=True, borrower=here))

    try:
        _await_lenders(session, with_space(session, plan))
        opened = session.ask(coordinator.attach(name, "exclusive", session.holder, takeover=False))
    except CapacityExceeded, QuotaExceeded:
        making.release()
        raise
    except BaseException:
        making.abandon()
        raise
    lock = HolderLock(opened.attachment_id)
    making.release()
    return opened, lock


def _await_lenders(session: Session, info: RegionInfo) -> None:
    """Give a region up as soon as one of its lenders is found silent. The coordinator would wait for a minute."""
    while info.state == "planned" and not info.silent:
        info = session.ask(session.coordinator.region(info.name, wait_ms=_PLANNED_WAIT_MS))
    if info.state == "planned":
        session.ask(session.coordinator.delete_region(info.name))
        raise LenderSilent(f"the lender {info.silent[0]} does not answer; check `weft status`", region=info.name)


def _region(bands: Bands, replicas: Extents, copies: Extents, lenders: Sequence[Lender]) -> dict[str, Any]:
    return {"bands": bands, "replicas": replicas, "copies": copies, "lenders": _lenders(lenders)}


def _lenders(lenders: Sequence[Lender]) -> list[dict[str, Any]]:
    """The lenders whose names resolve, with numeric addresses."""
    found = []
    for node, host, port, _ in lenders:
        try:
            [(*_, address), *_] = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except OSError:
            continue
        found.append({"node": node, "host": address[0], "port": port})
    return found
