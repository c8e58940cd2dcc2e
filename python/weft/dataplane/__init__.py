"""The Python interface of the data plane: remote memory, lending, transfers, the pager. Only this package imports the
native core.

Every process that needs one module of this package runs this file, so most names are imported from their modules.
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
from weft.dataplane.machine import MachineMemory, limits, measure_memory, report_machine
from weft.dataplane.region_memory import GuestContent, RegionMemory

__all__ = [
    "ArrayAccess",
    "ArrayChannel",
    "CacheClient",
    "Guest",
    "GuestContent",
    "MachineMemory",
    "Mount",
    "PrivatePages",
    "RegionFile",
    "RegionMemory",
    "RegionPages",
    "block_checksum",
    "fail_at_exit",
    "find_guest_kernel_obstacle",
    "limits",
    "measure_memory",
    "prepare_page_file",
    "qemu_library",
    "report_machine",
    "serve_job",
]
