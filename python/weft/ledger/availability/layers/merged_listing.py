"""Merges the blob lists of several validators into one order.

A cursor records how far each validator was read, by the beginning of its key: `0123456789abcdef=12,fedcba9876543210=9`.
The entry of an unavailable validator stays unchanged, so its blobs are read when it returns. A new validator is read
from its beginning.
"""

import heapq
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from weft.api.witness import BlobList
from weft.ledger.availability.layer import Commitment, Cursor, whole_number
from weft.model.errors import LayerRefused
from weft.model.signing_keys import PublicKey

_SIGN_DIGITS: Final = 16
_SIGN: Final = re.compile(r"[0-9a-f]{16}")

Positions = Mapping[str, int]


class Stretch(NamedTuple):
    """A page from one validator. `source` is its index among the validators, `sign` its name in a cursor."""

    source: int
    sign: str
    page: BlobList


class MergedLine(NamedTuple):
    """A blob and the validators that list it, with the lowest of their heights."""

    commitment: Commitment
    height: int
    sources: tuple[int, ...]


class Merged(NamedTuple):
    """A part of the merged order, and how far each validator was read."""

    lines: Sequence[MergedLine]
    positions: Positions
    is_end: bool


def sign_of(key: PublicKey) -> str:
    """A validator's name in a cursor."""
    return key.hex()[:_SIGN_DIGITS]


def parse_positions(cursor: Cursor, layer: str) -> dict[str, int]:
    """How far each validator was read, from a cursor. Raises `LayerRefused`."""
    positions: dict[str, int] = {}
    for part in filter(None, cursor.split(",")):
        sign, equals, height = part.partition("=")
        if not equals or _SIGN.fullmatch(sign) is None:
            raise LayerRefused(f"{cursor!r} is not a cursor of the {layer} layer; start with an empty one", layer=layer)
        positions[sign] = whole_number(height, cursor, layer)
    return positions


def format_positions(positions: Positions) -> str:
    """The cursor for these positions."""
    return ",".join(f"{sign}={height}" for sign, height in sorted(positions.items()))


def merge(stretches: Sequence[Stretch], positions: Positions, count_max: int) -> Merged:
    """Merge several pages in the order of heights, each blob once.

    The result ends where a validator's page ends although it has more blobs, because its next blob might come before
    those of the others.
    """
    reached = dict(positions)
    heap: list[tuple[int, str, int, int]] = []
    for number, stretch in enumerate(stretches):
        if stretch.page.blobs:
            first = stretch.page.blobs[0]
            heap.append((first.height, first.commitment, number, 0))
    heapq.heapify(heap)
    order: dict[str, tuple[int, list[int]]] = {}
    known_to: tuple[int, str] | None = None
    cut = False
    while heap:
        height, commitment, number, index = heap[0]
        is_full = commitment not in order and len(order) >= count_max
        if is_full or (known_to is not None and (height, commitment) > known_to):
            cut = True
            break
        heapq.heappop(heap)
        stretch = stretches[number]
        order.setdefault(commitment, (height, []))[1].append(stretch.source)
        reached[stretch.sign] = height
        if index + 1 < len(stretch.page.blobs):
            following = stretch.page.blobs[index + 1]
            heapq.heappush(heap, (following.height, following.commitment, number, index + 1))
        elif not stretch.page.is_end:
            cut, known_to = True, min(known_to or (height, commitment), (height, commitment))
    # An empty page that is not the end would loop for ever; a valid server never sends one.
    is_end = not cut and all(stretch.page.is_end for stretch in stretches)
    lines = [
        MergedLine(Commitment(commitment), height, tuple(sources)) for commitment, (height, sources) in order.items()
    ]
    return Merged(lines, reached, is_end)
