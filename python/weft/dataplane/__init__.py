"""The Python interface of the data plane: remote memory, lending, transfers, the pager. Only this package imports the
native core.
"""

from weft._native import (
    ArrayAccess,
    ArrayChannel,
    CacheClient,
    Guest,
    Mount,
    PrivatePages,
    RegionFile,
    RegionPages,
    block_checksum,
    fail_at_exit,
    find_guest_kernel_obstacle,
    prepare_page_file,
    qemu_library,
    serve_job,
)
from weft.dataplane.lender import HeldExtent, Lender, Message
from weft.dataplane.machine import MachineMemory, limits, measure_memory, report_machine
from weft.dataplane.object_store_client import Holder, Sink, Source, retry_transfer
from weft.dataplane.pager import Local, PageOwner, Pager, Remote, Unknown
from weft.dataplane.peer_transports import PeerDistance, TransportReport
from weft.dataplane.rdma import RdmaRecord, RdmaState, prepare_rdma, report_rdma
from weft.dataplane.region_memory import GuestContent, RegionMemory
from weft.dataplane.stats import FaultStats
from weft.dataplane.tls import issue_certificate, leave_tls, make_authority, prepare_tls, renew_tls, tls_names
from weft.dataplane.transport_selection import RegisteredEndpoint

__all__ = [
    "ArrayAccess",
    "ArrayChannel",
    "CacheClient",
    "FaultStats",
    "Guest",
    "GuestContent",
    "HeldExtent",
    "Holder",
    "Lender",
    "Local",
    "MachineMemory",
    "Message",
    "Mount",
    "PageOwner",
    "Pager",
    "PeerDistance",
    "PrivatePages",
    "RdmaRecord",
    "RdmaState",
    "RegionFile",
    "RegionMemory",
    "RegionPages",
    "RegisteredEndpoint",
    "Remote",
    "Sink",
    "Source",
    "TransportReport",
    "Unknown",
    "block_checksum",
    "fail_at_exit",
    "find_guest_kernel_obstacle",
    "issue_certificate",
    "leave_tls",
    "limits",
    "make_authority",
    "measure_memory",
    "prepare_page_file",
    "prepare_rdma",
    "prepare_tls",
    "qemu_library",
    "renew_tls",
    "report_machine",
    "report_rdma",
    "retry_transfer",
    "serve_job",
    "tls_names",
]
