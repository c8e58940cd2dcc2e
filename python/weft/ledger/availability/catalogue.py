"""The catalogue reads layers and says which batches and snapshots lie there, of which cluster, and in which blobs.

A layer returns blobs in no useful order: some twice, some by other publishers, some as parts of a large batch. The
catalogue checks their signatures and joins the parts. The start, a rebuild, the search for branches and the repair of
the primary all read layers through it. It keeps nothing but unfinished parts, so its memory does not grow with the log.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from weft.ledger.availability.blob_parts import PartAssembler, digest_of_part
from weft.ledger.availability.layer import START, Commitment, Cursor, Kept, Layer, ordered, read_through
from weft.ledger.journal.envelope import Envelope, Kind, unwrap
from weft.ledger.journal.snapshot_store import digest_of_whole
from weft.model.batch import SealedBatch, unseal
from weft.model.digest_encoding import Digest, log_digest
from weft.model.errors import BlobForeign, JournalDamaged, LaterVersion, LayerFailed
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import PublicKey

Looked = Callable[[str, int, int], None]
"""Called with a layer's name, the number of blobs read so far, and the blocks that are left if it is a chain."""
Blobs = Sequence[tuple[Layer, Commitment]]
FOREIGN_KEYS_MAX: Final = 4
"""Keys of other publishers that an error lists. Anyone can post under any number of keys."""


class Entry(NamedTuple):
    """A whole batch, or a piece of a snapshot. `digest` is that of the batch, or of the whole snapshot."""

    position: Position
    digest: Digest
    envelope: Envelope
    blobs: Blobs

    @property
    def is_batch(self) -> bool:
        return self.envelope.kind is Kind.BATCH

    def unseal(self) -> SealedBatch:
        """Decode the batch. Raises `JournalDamaged`, `LaterVersion`."""
        return unseal(self.envelope.payload, self.position)


class Catalogue:
    """Reads what these publishers put into layers, optionally only for one cluster."""

    def __init__(
        self, publishers: Collection[PublicKey], cluster_id: ClusterId | None = None, looked: Looked | None = None
    ) -> None:
        self._publishers, self._cluster_id, self._looked = publishers, cluster_id, looked
        self._joined: set[Digest] = set()
        self._parts = PartAssembler(lambda _, digest: digest in self._joined)
        self._blobs_of_parts: dict[Digest, list[tuple[Layer, Commitment]]] = {}
        self.blob_count = self.passed_over = self.foreign_count = 0
        """The blobs read; those that were of no use; those that other publishers signed."""
        self.foreign_keys: list[str] = []
        self.damaged: dict[Commitment, None] = {}
        """Blobs that a layer lists and cannot return undamaged."""
        self.cursor = START
        """Where to go on reading the last layer."""
        self.heights_left = 0

    async def read(self, layer: Layer, after: Cursor = START) -> AsyncIterator[list[Entry]]:
        """Read a layer to its end, and yield the entries of each scan. Raises `LayerFailed`."""
        self.cursor = after
        if after == START and self._cluster_id is not None and (chain := ordered(layer)) is not None:
            after = await chain.origin_of(self._cluster_id)
        async for scan in read_through(layer, after):
            self.heights_left = scan.heights_left
            self.blob_count += len(scan.kept)
            self.foreign_count += scan.foreign_count
            self._note_foreign(scan.foreign_keys)
            self.damaged |= dict.fromkeys(scan.damaged)
            for kept in scan.kept:
                self.damaged.pop(kept.commitment, None)
            yield [entry for kept in scan.kept if (entry := self.enter(layer, kept))]
            self.cursor = scan.after
            if self._looked is not None:
                self._looked(layer.name, self.blob_count, scan.heights_left)

    def enter(self, layer: Layer, kept: Kept) -> Entry | None:
        """The entry that a blob is or completes, if any."""
        try:
            envelope = unwrap(kept.blob, self._publishers, self._cluster_id)
            position, blobs = Position(envelope.sequence), [(layer, kept.commitment)]
            match envelope.kind:
                case Kind.BATCH:
                    return Entry(position, log_digest(envelope.payload), envelope, blobs)
                case Kind.SNAPSHOT:
                    return Entry(position, digest_of_whole(envelope), envelope, blobs)
                case Kind.PART if (digest := digest_of_part(envelope)) not in self._joined:
                    self._blobs_of_parts.setdefault(digest, []).extend(blobs)
                    if (sealed := self._parts.add(envelope)) is not None:
                        self._joined.add(digest)
                        whole = replace(envelope, kind=Kind.BATCH, payload=sealed.body)
                        return Entry(position, digest, whole, self._blobs_of_parts.pop(digest))
        except (BlobForeign, JournalDamaged) as error:
            self.passed_over += 1
            self.foreign_count += error.facts.get("reason") == "key"
            self._note_foreign([str(key)] if (key := error.facts.get("publisher")) else [])
        return None

    def _note_foreign(self, keys: Iterable[str]) -> None:
        self.foreign_keys = [*dict.fromkeys((*self.foreign_keys, *keys))][:FOREIGN_KEYS_MAX]


class FoundLog(msgspec.Struct, kw_only=True):
    """One cluster's log. `written_at_ms` is the time of its last batch, 0 if that is unknown."""

    cluster_id: ClusterId
    last: Position = Position(0)
    blobs: int = 0
    written_at_ms: int = 0

    def __str__(self) -> str:
        written = f", last written {format_time(self.written_at_ms)}" if self.written_at_ms else ""
        return f"cluster {self.cluster_id.hex()}: up to position {self.last}, {self.blobs} blobs{written}"


class Survey(NamedTuple):
    """The logs signed by one publisher, longest first, the number of blobs by others, and their first keys."""

    logs: Sequence[FoundLog]
    foreign_count: int
    foreign_keys: Sequence[str] = ()


async def survey_layers(
    layers: Sequence[Layer],
    publisher: PublicKey,
    looked: Looked,
    pause_after: Callable[[LayerFailed], Awaitable[None]] | None = None,
) -> Survey:
    """List the clusters whose logs are in layers. There are several if a new one began after a disk was lost.

    If a read fails and `pause_after` returns, the search resumes.
    """
    catalogue, found = Catalogue((publisher,), looked=looked), dict[ClusterId, FoundLog]()
    for layer in layers:
        catalogue.cursor = START
        while True:
            try:
                async for entries in catalogue.read(layer, catalogue.cursor):
                    for entry in entries:
                        _count(entry, found)
                break
            except LayerFailed as error:
                if pause_after is None:
                    raise
                await pause_after(error)
    return Survey(sorted(found.values(), key=lambda log: -log.last), catalogue.foreign_count, catalogue.foreign_keys)


def _count(entry: Entry, found: dict[ClusterId, FoundLog]) -> None:
    log = found.setdefault(entry.envelope.cluster_id, FoundLog(cluster_id=entry.envelope.cluster_id))
    log.blobs += len(entry.blobs)
    if entry.position > log.last:
        log.last = entry.position
        # A rebuild reports what is wrong with a batch.
        with suppress(JournalDamaged, LaterVersion):
            log.written_at_ms = entry.unseal().batch.at_ms if entry.is_batch else log.written_at_ms


def format_search(blob_count: int, heights_left: int) -> str:
    """How far a search of a layer is."""
    return f"{blob_count} blobs read" + (f", {heights_left} blocks to go" if heights_left else "")


def format_time(at_ms: int) -> str:
    return f"{datetime.fromtimestamp(at_ms / 1_000, UTC):%Y-%m-%d %H:%M:%S} UTC"
