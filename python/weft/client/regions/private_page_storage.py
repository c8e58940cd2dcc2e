"""Temporary regions on the lenders for the changed pages of a private attachment.

Changed pages of a private attachment belong to its program alone. When they no longer fit into this machine's memory,
they move to temporary regions, which this module makes as needed. The coordinator deletes them when the program has
ended.
"""

import contextlib
import logging
import threading
from collections.abc import Callable

from weft.client.regions.attachment import Attachment
from weft.dataplane import PrivatePages
from weft.model.errors import CapacityExceeded, QuotaExceeded, WeftError

_log = logging.getLogger(__name__)

# A region smaller than this is not worth its connections.
_REGION_BYTES_MIN = 8 << 20


def serve_temporary_regions(name: str, pages: PrivatePages, make_region: Callable[[int], Attachment]) -> None:
    """Start the thread that makes temporary regions for the changed pages of an attachment of the region `name`.

    `make_region` attaches a new temporary region of a given size.
    """
    threading.Thread(
        target=_serve, args=(name, pages, make_region), name=f"weft regions of {name}", daemon=True
    ).start()


def _serve(name: str, pages: PrivatePages, make_region: Callable[[int], Attachment]) -> None:
    regions: list[Attachment] = []
    while (size_bytes := pages.await_request()) is not None:
        try:
            region = _make_some(size_bytes, make_region)
            region.memory.store_pages_of(pages)
            regions.append(region)
        except Exception as refusal:  # Whatever went wrong, the pager waits for an answer.
            pages.refuse_region(str(refusal))
            _log.warning(
                "region %r: modified pages stay in local memory, which may exceed its budget: %s",
                name,
                refusal,
            )
    for region in regions:
        # Without the coordinator, the region is deleted when its lease ends.
        with contextlib.suppress(WeftError):
            region.detach(flush=False)


def _make_some(size_bytes: int, make_region: Callable[[int], Attachment]) -> Attachment:
    """Make a region, or one of half the free memory or quota if there is not enough for all of it."""
    try:
        return make_region(size_bytes)
    except (CapacityExceeded, QuotaExceeded) as full:
        free_bytes = full.facts.get("free_bytes", 0)
        if free_bytes // 2 < _REGION_BYTES_MIN:
            raise
        return make_region(free_bytes // 2)
