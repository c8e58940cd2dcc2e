"""The process's RDMA device, and the record that a node publishes about it.

RDMA is optional. A process that may use it looks once for a device. Without one it uses TCP, as does every transfer
whose queue pair fails. `WEFT_RDMA` is "auto", "off", or a device's name.
"""

from typing import Any, Final

import msgspec

from weft import _native
from weft.dataplane.encryption import is_encrypting
from weft.model.errors import NotSupported

RDMA_CHECK_MS: Final = 30_000
"""How often a process without an RDMA device checks for one."""

AUTO = "auto"
OFF = "off"
_UNENCRYPTED: Final = "the cluster is encrypted and RDMA is not; WEFT_RDMA=on uses it anyway"


class RdmaRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The RDMA half of an endpoint record. Its queue pair only shows that the node supports RDMA; peers negotiate their
    own.
    """

    queue_pair: int
    lid: int
    gid: str
    packet_sequence: int


class RdmaState(msgspec.Struct, frozen=True, kw_only=True):
    """The device in use, or the reason why there is none."""

    device: str | None
    reason: str = ""


def prepare_rdma(choice: str = AUTO) -> RdmaState:
    """Start using a device, if that is allowed and there is one. Calling it twice is harmless.

    Raises NotSupported only when a named device cannot be used.
    """
    if choice == OFF:
        return RdmaState(device=None, reason=_UNENCRYPTED if is_encrypting() else "WEFT_RDMA is off")
    try:
        return RdmaState(device=_native.use_rdma(device=None if choice == AUTO else choice))
    except NotSupported as error:
        if choice != AUTO:
            raise
        return RdmaState(device=None, reason=str(error))


def own_rdma() -> RdmaRecord | None:
    """The device of a process that only connects: its address, without a queue pair for lending. None without a
    device.
    """
    if (address := _native.rdma_address()) is None:
        return None
    lid, gid = address
    return RdmaRecord(queue_pair=0, lid=lid, gid=gid, packet_sequence=0)


def report_rdma() -> dict[str, Any] | None:
    """The device, the bytes moved over it, and the messages since the last call; None without a device."""
    return _native.rdma_report()
