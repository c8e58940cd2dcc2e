"""Places on the lenders for the changed pages of a private attachment.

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
from weft.model.errors import CapacityExceeded, WeftError

_log = logging.getLogger(__name__)

# A place smaller than this is not worth its connections.
_PLACE_BYTES_MIN = 8 << 20


def serve_places(region: str, pages: PrivatePages, make_place: Callable[[int], Attachment]) -> None:
    """Start the thread that makes places for the changed pages of an attachment of `region`.

    `make_place` attaches a new temporary region of a given size.
    """
    threading.Thread(
        target=_serve, args=(region, pages, make_place), name=f"weft places of {region}", daemon=True
    ).start()


def _serve(region: str, pages: PrivatePages, make_place: Callable[[int], Attachment]) -> None:
    places: list[Attachment] = []
    while (size_bytes := pages.await_request()) is not None:
        try:
            place = _make_some(size_bytes, make_place)
            place.memory.become_place(pages)
            places.append(place)
        except Exception as refusal:  # Whatever went wrong, the pager waits for an answer.
            pages.refuse_place(str(refusal))
            _log.warning(
                "region %r: modified pages stay in local memory, which may exceed its budget: %s",
                region,
                refusal,
            )
    for place in places:
        # Without the coordinator, the region is deleted when its lease ends.
        with contextlib.suppress(WeftError):
            place.detach(flush=False)


def _make_some(size_bytes: int, make_place: Callable[[int], Attachment]) -> Attachment:
    """Make a place, or one of half the free memory if there is not enough for all of it."""
    try:
        return make_place(size_bytes)
    except CapacityExceeded as full:
        free_bytes = full.facts.get("free_bytes", 0)
        if free_bytes // 2 < _PLACE_BYTES_MIN:
            raise
        return make_place(free_bytes // 2)
