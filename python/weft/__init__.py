"""Weft pools the memory of ordinary machines: far memory and shared arrays over TCP.

    import weft

    cluster = weft.connect()
    with cluster.region("scratch", size="64GiB").attach("exclusive") as memory:
        table = memory.numpy("f4", shape=(1 << 34,))

Names are loaded at first use, because the coordinator imports this package too and does not need the data plane.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from weft.model.version import VERSION

if TYPE_CHECKING:
    from weft.api.client.client import AsyncClient, Client
    from weft.client.arrays.array import Array
    from weft.client.cache import Cache
    from weft.client.cluster import Cluster, connect
    from weft.client.connection.endpoint import Endpoint
    from weft.client.pager.start_pager import PagerHandle, start_pager
    from weft.client.regions.attachment import Attachment
    from weft.client.regions.region import Region
    from weft.client.sharing.shared_value import SharedValue
    from weft.client.transfers import uccl
    from weft.client.transfers.member import Member
    from weft.dataplane.endpoint import Advert, Notification, Peer, Registration
    from weft.dataplane.pager import Local, Remote, Unknown
    from weft.dataplane.stats import FaultStats, PageHeat
    from weft.dataplane.transfer import Transfer
    from weft.ledger.receipts.verification import verify_receipt
    from weft.model import errors

__version__: Final = VERSION

__all__ = [
    "Advert",
    "Array",
    "AsyncClient",
    "Attachment",
    "Cache",
    "Client",
    "Cluster",
    "Endpoint",
    "FaultStats",
    "Local",
    "Member",
    "Notification",
    "PageHeat",
    "PagerHandle",
    "Peer",
    "Region",
    "Registration",
    "Remote",
    "SharedValue",
    "Transfer",
    "Unknown",
    "__version__",
    "connect",
    "errors",
    "start_pager",
    "uccl",
    "verify_receipt",
]

_NAMES_BY_MODULE: Final = {
    "weft.client.arrays.array": ("Array",),
    "weft.client.cache": ("Cache",),
    "weft.client.cluster": ("Cluster", "connect"),
    "weft.client.regions.attachment": ("Attachment",),
    "weft.client.regions.region": ("Region",),
    "weft.client.sharing.shared_value": ("SharedValue",),
    "weft.client.pager.start_pager": ("PagerHandle", "start_pager"),
    "weft.client.connection.endpoint": ("Endpoint",),
    "weft.client.transfers.member": ("Member",),
    "weft.api.client.client": ("AsyncClient", "Client"),
    "weft.dataplane.endpoint": ("Advert", "Notification", "Peer", "Registration"),
    "weft.dataplane.pager": ("Local", "Remote", "Unknown"),
    "weft.dataplane.stats": ("FaultStats", "PageHeat"),
    "weft.dataplane.transfer": ("Transfer",),
    "weft.ledger.receipts.verification": ("verify_receipt",),
}


def __getattr__(name: str) -> Any:
    if name in ("errors", "uccl"):
        return import_module("weft.model.errors" if name == "errors" else "weft.client.transfers.uccl")
    home = next((module for module, names in _NAMES_BY_MODULE.items() if name in names), None)
    if home is None:
        raise AttributeError(f"module 'weft' has no attribute {name!r}")
    value = getattr(import_module(home), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*(name for name in globals() if name.startswith("__")), *__all__})
