"""The interface of an availability layer: `put`, `get`, `scan` and `probe`.

A layer knows nothing about batches or positions. It stores blobs under their commitment, the SHA3-256 of their bytes,
and lists them in the order in which it received them. When the answer to a put is lost, it raises `LayerUnknown`, and
the caller puts the blob again. A blob that is put twice may be stored and returned once or twice; readers identify
blobs by their commitment.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from enum import StrEnum
from typing import Final, NamedTuple, NewType, Protocol

from weft.model.constants import REQUEST_MS_MAX
from weft.model.digest_encoding import sha3_hex
from weft.model.errors import BlobDamaged, BlobPruned, BlobTooLarge, LayerFailed, LayerRefused
from weft.model.ids import ClusterId

LAYER_PROBE_MS_MAX: Final = 2_000
"""Less than half the default interval between two checks of a layer."""
LAYER_MS_MAX: Final = 10_000
"""How long an emergency server or a validator may take to send two megabytes."""
LAYER_SLOW_MS: Final = 500
"""A layer that answers more slowly is degraded."""
LAYER_SCAN_BLOBS_MAX: Final = 256
"""Blobs that one scan returns, half a gigabyte in the worst case."""
HEIGHT_LEAP_MAX: Final = 1 << 32
"""How far a write may raise a server's height above the others', so that heights fit into 53 bits for good."""

Commitment = NewType("Commitment", str)
"""The SHA3-256 of a blob, 64 hex digits."""

Cursor = NewType("Cursor", str)
"""A position in a layer's order. It is opaque."""
START: Final = Cursor("")
_DIGITS_MAX: Final = 20


def commit_to(blob: bytes) -> Commitment:
    return Commitment(sha3_hex(blob))


UNREAD: Final = "unread"
"""The `reason` of a failed `get` when the layer works, but has not read far enough to know the answer."""


class Receipt(NamedTuple):
    """Confirms that a layer has stored a blob, with its height in the layer's order."""

    commitment: Commitment
    height: int


class Kept(NamedTuple):
    """A blob found by a scan. Its bytes match the commitment."""

    commitment: Commitment
    height: int
    blob: bytes


class Scan(NamedTuple):
    """A part of a layer's blobs, and the cursor for the next. `is_end` means that there is no more now.

    A part may be empty without being the end. `damaged` names listed blobs that the layer cannot return undamaged, so
    that the reader can look in another layer. `foreign_count` is the number of blobs by other publishers, and
    `foreign_keys` are the keys that they name, in hex. `heights_left` are the blocks of a chain that follow this part.
    """

    kept: Sequence[Kept]
    after: Cursor
    is_end: bool
    damaged: Sequence[Commitment] = ()
    foreign_count: int = 0
    foreign_keys: Sequence[str] = ()
    heights_left: int = 0


class LayerHealth(StrEnum):
    """The result of a probe."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    UNAVAILABLE = "unavailable"


class Layer(Protocol):
    """Stores copies of the log outside the journal. One suite in tests/conformance checks every implementation.

    Every method has its own deadline, and fails with an error of the `LayerFailed` branch. Plain `LayerFailed` means
    that nothing happened and a retry may help, `LayerUnknown` that the blob may or may not be stored, and
    `LayerRefused` that a retry is useless. Only a put that succeeds proves that a blob is stored, because a layer with
    several servers may return a blob that too few of them have.
    """

    @property
    def name(self) -> str:
        """The name in routing, logs and metrics: memory, celestia, quorum, emergency."""

    @property
    def identity(self) -> str:
        """What identifies this layer: the name, a colon, and what distinguishes it from others of its kind.

        It stays the same after a restart and for every caller. Records about one identity do not apply to another.
        """

    @property
    def blob_bytes_max(self) -> int:
        """The largest accepted blob. A larger one raises `LayerRefused` before anything is sent."""

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob durably, in this layer's sense, before it returns. Repeating it is harmless."""

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified. Raises `BlobMissing`, `BlobPruned` when it was stored once, `BlobDamaged`."""

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return the blobs after a cursor, in the layer's order. Foreign and damaged blobs are counted and skipped.

        It returns every acknowledged blob at least once. Raises `BlobPruned` if the place after the cursor can no
        longer be read; its fact `after` is the cursor from which reading can continue. Raises `LayerFailed` if the
        result might have gaps.
        """

    async def probe(self) -> LayerHealth:
        """Check whether a put would work now. `DEGRADED` means slowly, or perhaps. Raises `LayerFailed` if not."""

    async def close(self) -> None:
        """Close connections. Stored blobs remain."""


class OrderedLayer(Layer, Protocol):
    """A layer that all readers scan in the same order, whoever has put its blobs."""

    async def cursor_before(self, commitment: Commitment) -> Cursor:
        """A cursor shortly before the first copy of a blob; `START` if its place is not known."""

    async def next_height(self) -> int:
        """The lowest height at which a blob that is put from now on can be."""

    async def note_origin(self, cluster_id: ClusterId, height: int) -> None:
        """Record on this disk that a new log has no blob below a height."""

    async def origin_of(self, cluster_id: ClusterId) -> Cursor:
        """A cursor before all blobs of a log; `START` if its origin is not known."""


async def read_blob(layer: Layer, commitment: Commitment) -> bytes:
    """Return a blob from a layer, verified and within a deadline. Raises `LayerFailed`."""
    try:
        async with asyncio.timeout(REQUEST_MS_MAX / 1_000):
            blob = await layer.get(commitment)
    except TimeoutError as error:
        raise LayerFailed(f"{layer.name} timed out after {REQUEST_MS_MAX} ms", layer=layer.name) from error
    if commit_to(blob) != commitment:
        raise BlobDamaged(
            f"{layer.name} returned wrong bytes for {commitment}", layer=layer.name, commitment=commitment
        )
    return blob


async def read_through(layer: Layer, after: Cursor = START) -> AsyncIterator[Scan]:
    """Scan a layer from a cursor to its end, skipping what was pruned. Raises `LayerFailed`."""
    cursor, is_end = after, False
    while not is_end:
        try:
            stretch = await layer.scan(cursor, LAYER_SCAN_BLOBS_MAX)
        except BlobPruned as error:
            # The positions of the later batches show whether the gap contained part of the log.
            if (readable := error.facts.get("after")) in (None, cursor):
                raise
            cursor = Cursor(str(readable))
            continue
        yield stretch
        cursor, is_end = stretch.after, stretch.is_end


def without_archive(layer: Layer) -> Layer:
    """A layer as another machine sees it, without the copies that this machine keeps of its blobs.

    Checks use this. A layer that keeps no copies is returned as it is.
    """
    view: Callable[[], Layer] | None = getattr(layer, "without_archive", None)
    return layer if view is None else view()


def ordered(layer: Layer) -> OrderedLayer | None:
    """The layer as one with a total order; None if it has none. Those that have one say so with this attribute."""
    return getattr(layer, "ordered", None)


def puts_at_once(layer: Layer) -> int:
    """How many blobs to put to a layer at the same time, if many wait. More than one only if that is much faster.

    Layers say so with an attribute of this name.
    """
    return getattr(layer, "puts_at_once", 1)


def retried_count(layer: Layer) -> int:
    """How many requests a layer has retried by itself. Layers that do so have an attribute of this name."""
    return getattr(layer, "retried_count", 0)


def check_size(blob: bytes, layer: str, blob_bytes_max: int) -> None:
    """Raise `BlobTooLarge` for a blob that a layer does not accept."""
    if len(blob) > blob_bytes_max:
        raise BlobTooLarge(
            f"the {layer} layer accepts blobs of at most {blob_bytes_max} bytes, not {len(blob)}",
            layer=layer,
            size_bytes=len(blob),
            limit_bytes=blob_bytes_max,
        )


def parse_count(cursor: Cursor, layer: str) -> int:
    """The number of blobs before a cursor; 0 for `""`. Raises `LayerRefused`."""
    return 0 if cursor == "" else whole_number(cursor, cursor, layer)


def whole_number(text: str, cursor: str, layer: str) -> int:
    """Parse a number inside a cursor."""
    if not text.isascii() or not text.isdigit() or len(text) > _DIGITS_MAX:
        raise LayerRefused(f"{cursor!r} is not a cursor of the {layer} layer; start with an empty one", layer=layer)
    return int(text)
