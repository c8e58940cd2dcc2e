"""Stores snapshots on disk and as blobs: signed, written completely or not at all, and verified when read.

`weft.coordinator.writer.snapshots` decides when one is taken.

A snapshot is divided into pieces, each in a signed envelope that is small enough for every availability layer. A file
contains the same envelopes one after the other, so they can be put to a layer unchanged, and the other way round. Each
piece has the digest of the whole, the number of pieces and its own number. The snapshot is used only if every piece is
there and the digest matches.

    <directory>/<position, 16 digits>.snapshot        4 u32 length | envelope | 4 u32 length | envelope …

A file has another name until it is synced; the next start removes unfinished files. If the newest snapshot is damaged,
the one before it is used, with more of the log.
"""

import contextlib
import copy
import hashlib
import re
import struct
from collections.abc import Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from weft.ledger.core.snapshot import Snapshot, parse_snapshot, snapshot_bytes
from weft.ledger.journal.envelope import Envelope, Kind, unwrap, wrap
from weft.model.constants import KIB
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import NO_DIGEST, Digest, canonical_bytes
from weft.model.errors import BlobForeign, SnapshotDamaged, SnapshotFailed
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import PublicKey, SigningKey
from weft.runtime.files import sync_directory, write_synced

SNAPSHOT_PIECE_BYTES: Final = 512 * KIB
"""The size of the pieces of a snapshot. Every availability layer takes a blob of this size."""
SNAPSHOTS_KEPT: Final = 2
"""Snapshots in the folder. One may be damaged; it is unlikely that both are."""

_LENGTH: Final = struct.Struct("<I")
_NAME: Final = re.compile(r"([0-9]{16})\.snapshot")
_UNFINISHED: Final = ".unfinished"


class Piece(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a snapshot's bytes, with the digest of the whole."""

    digest: bytes
    index: int
    count: int
    body: bytes


_decoder: Final = msgspec.msgpack.Decoder(Piece)


def read_piece(envelope: Envelope) -> Piece | None:
    """The piece in an envelope; None if it cannot be read."""
    try:
        return _decoder.decode(envelope.payload)
    except UNDECODABLE:
        return None


def wrap_pieces(
    key: SigningKey, cluster_id: ClusterId, kind: Kind, position: Position, body: bytes, digest: bytes, size_bytes: int
) -> list[bytes]:
    """Cut a snapshot or a batch into pieces of this size, each in a signed envelope."""
    parts = [body[start : start + size_bytes] for start in range(0, len(body), size_bytes)]
    pieces = (Piece(digest=digest, index=index, count=len(parts), body=part) for index, part in enumerate(parts))
    return [wrap(key, cluster_id, kind, position, canonical_bytes(piece)) for piece in pieces]


def seal_snapshot(snapshot: Snapshot, key: SigningKey) -> list[bytes]:
    """Convert a snapshot to signed envelopes, in order."""
    body = snapshot_bytes(snapshot)
    digest = hashlib.sha3_256(body).digest()
    cluster_id, position = snapshot.ledger.cluster_id, snapshot.position
    return wrap_pieces(key, cluster_id, Kind.SNAPSHOT, position, body, digest, SNAPSHOT_PIECE_BYTES)


def unseal_snapshot(envelopes: Iterable[bytes], public_keys: Container[PublicKey]) -> Snapshot:
    """Restore a snapshot from its envelopes, in any order. Raises `SnapshotDamaged`."""
    opened: list[Envelope] = []
    for sealed in envelopes:
        try:
            opened.append(unwrap(sealed, public_keys))
        except BlobForeign as error:
            raise SnapshotDamaged(f"a piece of the snapshot is not this cluster's: {error.message}") from error
    return join_pieces(opened)


def join_pieces(opened: Sequence[Envelope]) -> Snapshot:
    """Restore a snapshot from verified envelopes. Raises `SnapshotDamaged`."""
    if not opened:
        raise SnapshotDamaged("the snapshot has no pieces")
    position = Position(opened[0].sequence)
    pieces: dict[int, Piece] = {}
    for envelope in opened:
        if (piece := read_piece(envelope)) is None:
            raise _damaged(position, "has a piece that cannot be read")
        if envelope.kind is not Kind.SNAPSHOT or envelope.sequence != position:
            raise _damaged(position, "is mixed with other data")
        pieces[piece.index] = piece
    first = next(iter(pieces.values()))
    if sorted(pieces) != list(range(first.count)):
        raise _damaged(position, f"has {len(pieces)} of its {first.count} pieces")
    body = b"".join(pieces[index].body for index in range(first.count))
    if any(piece.digest != first.digest for piece in pieces.values()):
        raise _damaged(position, "has pieces of two snapshots")
    if hashlib.sha3_256(body).digest() != first.digest:
        raise _damaged(position, "does not match the digest in its pieces")
    snapshot = parse_snapshot(body, position)
    if any(envelope.cluster_id != snapshot.ledger.cluster_id for envelope in opened):
        raise _damaged(position, "belongs to a different cluster than its envelopes")
    return snapshot


def digest_of_whole(envelope: Envelope) -> Digest:
    """The digest of the whole snapshot, from one of its pieces. An unreadable piece gives a digest that none has."""
    piece = read_piece(envelope)
    return NO_DIGEST if piece is None else Digest(piece.digest)


class PieceCount:
    """Counts the pieces of snapshots that a layer holds, without keeping them."""

    def __init__(self) -> None:
        self._indexes: dict[tuple[int, bytes], set[int]] = {}
        self.newest_whole = Position(0)
        """The position of the newest snapshot whose pieces are all there."""

    def add(self, envelope: Envelope) -> None:
        """Count a piece. One that cannot be read does not count."""
        if (piece := read_piece(envelope)) is None:
            return
        found = self._indexes.setdefault((envelope.sequence, piece.digest), set())
        found.add(piece.index)
        if len(found) == piece.count:
            self.newest_whole = max(self.newest_whole, Position(envelope.sequence))


class SnapshotFolder:
    """The newest few snapshots, in a directory."""

    def __init__(self, directory: Path, key: SigningKey) -> None:
        self.directory = directory
        self._key = key

    def at(self, directory: Path) -> "SnapshotFolder":
        """Another folder for snapshots of this cluster."""
        return SnapshotFolder(directory, self._key)

    def open(self) -> None:
        """Create the directory, and remove unfinished files of an earlier process."""
        with self._failing("prepare"):
            self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            for unfinished in self.directory.glob(f"*{_UNFINISHED}"):
                unfinished.unlink()

    def write(self, snapshot: Snapshot) -> Path:
        """Store a snapshot; it is on disk when this returns. Removes the oldest ones."""
        with self._failing("write to"):
            path = self._store(snapshot)
            self._remove_old()
        return path

    def replace_all(self, snapshot: Snapshot, aside: Path | None = None) -> None:
        """Store a snapshot, then remove all others, also those of later positions, or move them to `aside`."""
        with self._failing("write to"):
            self._store(snapshot)
            others = [self._path(position) for position in self.positions() if position != snapshot.position]
            if aside is not None and others:
                aside.mkdir(mode=0o700)
            for path in others:
                if aside is None:
                    path.unlink(missing_ok=True)
                else:
                    path.rename(aside / path.name)

    def positions(self) -> list[Position]:
        """The positions of the stored snapshots, newest first. They are not verified here."""
        with contextlib.suppress(FileNotFoundError):
            found = (_NAME.fullmatch(entry.name) for entry in self.directory.iterdir())
            return sorted((Position(int(name[1])) for name in found if name is not None), reverse=True)
        return []

    def envelopes(self, position: Position) -> list[bytes]:
        """The envelopes in a snapshot's file. Raises `SnapshotDamaged`."""
        try:
            content = self._path(position).read_bytes()
        except OSError as error:
            raise _damaged(position, f"cannot be read: {error.strerror}") from error
        envelopes, start = [], 0
        while start < len(content):
            end = start + _LENGTH.size
            if end > len(content) or (end := end + _LENGTH.unpack_from(content, start)[0]) > len(content):
                raise _damaged(position, "is truncated")
            envelopes.append(content[start + _LENGTH.size : end])
            start = end
        return envelopes

    def publishable(self, position: Position) -> list[bytes]:
        """A snapshot's envelopes under the current key, which a rebuild requires. Raises `SnapshotDamaged`."""
        key = copy.copy(self._key)
        return seal_snapshot(self.read(position), key) if key.is_rotated else self.envelopes(position)

    def read(self, position: Position) -> Snapshot:
        """Read a snapshot and verify it with the cluster's key. Raises `SnapshotDamaged`, naming the position."""
        try:
            snapshot = unseal_snapshot(self.envelopes(position), self._key.lineage)
        except SnapshotDamaged as error:
            raise _damaged(position, f"cannot be used: {error.message}") from error
        if snapshot.position != position:
            raise _damaged(position, f"contains the one for position {snapshot.position}")
        return snapshot

    def _store(self, snapshot: Snapshot) -> Path:
        path = self._path(snapshot.position)
        unfinished = path.with_suffix(_UNFINISHED)
        try:
            # A copy, because the secret may be rotated while this thread signs.
            self._write_file(unfinished, seal_snapshot(snapshot, copy.copy(self._key)))
            self._name(unfinished, path)
        except OSError:
            # On a full disk, the part that was written would take the last space from the journal.
            with contextlib.suppress(OSError):
                unfinished.unlink()
            raise
        self._sync_directory()
        return path

    def _path(self, position: int) -> Path:
        return self.directory / f"{position:016d}.snapshot"

    def _write_file(self, path: Path, envelopes: Iterable[bytes]) -> None:
        write_synced(path, (part for envelope in envelopes for part in (_LENGTH.pack(len(envelope)), envelope)))

    def _name(self, unfinished: Path, path: Path) -> None:
        unfinished.replace(path)

    def _sync_directory(self) -> None:
        sync_directory(self.directory)

    def _remove_old(self) -> None:
        for position in self.positions()[SNAPSHOTS_KEPT:]:
            self._path(position).unlink(missing_ok=True)

    @contextlib.contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            path = str(self.directory)
            raise SnapshotFailed(f"cannot {what} {path}: {error.strerror}", path=path) from error


def _damaged(position: int, what: str) -> SnapshotDamaged:
    return SnapshotDamaged(f"the snapshot at position {position} {what}", position=position)
