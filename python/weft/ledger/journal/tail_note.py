"""The tail note: records in a separate file where the SQLite journal ends.

SQLite keeps the newest batches in a write-ahead log. If a bit of that log flips, or its end is missing, SQLite silently
uses only the part before the damage, and acknowledged batches are lost. So before a batch is acknowledged, its position
and digest are written beside the journal, and a journal that ends earlier is refused.

What if the directory was copied while the journal was written, as backups do? The note may then be newer than the
journal beside it, although nothing is damaged. So the note has its file's inode number, which a copy does not keep.

The file has two slots, written alternately, each with a checksum. A torn write or a flipped bit damages one slot, and
the other is only one batch older.

If the process is killed, the kernel still has the note, so it is exact. For a power cut, the note is synced in the
background, `SYNC_EVERY_S` after the first unsynced write. Damage to the journal's end within that time is not noticed.
Syncing before each answer would make every write wait for the disk twice.
"""

import os
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from weft.model.digest_encoding import Digest
from weft.model.ids import Position

SYNC_EVERY_S: Final = 0.05
"""At most twenty syncs a second, which do not slow down a disk that syncs a thousand batches a second."""
_SLOT_BYTES: Final = 512
"""A sector, which disks write atomically."""
_RECORD: Final = struct.Struct("<8sQ32s")
_CHECKSUM: Final = struct.Struct("<I")
_INODE: Final = struct.Struct("<QI")
"""The file's inode number and its checksum, after the record's. Earlier versions neither write nor read it."""
_MAGIC: Final = b"wefttail"


class Tail(NamedTuple):
    """The last batch of a journal; position 0 if it is empty."""

    position: Position
    digest: Digest


class TailNote:
    """The note at a path. For one writing thread. Its methods raise `OSError`."""

    def __init__(self, path: Path) -> None:
        """Open or create the note."""
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._inode = os.fstat(self._file).st_ino
        self._syncing = ThreadPoolExecutor(max_workers=1, thread_name_prefix="tail note")
        self._is_sync_due = False
        self._closing = threading.Event()
        self._sync_error: OSError | None = None

    def write(self, tail: Tail) -> None:
        """Write the tail to the older slot, and schedule a sync."""
        if self._sync_error is not None:
            error, self._sync_error = self._sync_error, None
            raise error
        os.pwrite(self._file, _encode(tail, self._inode), tail.position % 2 * _SLOT_BYTES)
        if not self._is_sync_due:
            self._is_sync_due = True
            self._syncing.submit(self._sync_soon)

    def reset(self, tail: Tail) -> None:
        """Write the tail to both slots and sync it."""
        os.pwrite(self._file, _encode(tail, self._inode) * 2, 0)
        os.fsync(self._file)

    def close(self) -> None:
        """Sync and close the file."""
        self._closing.set()
        self._syncing.shutdown()
        os.close(self._file)

    def _sync_soon(self) -> None:
        self._closing.wait(SYNC_EVERY_S)
        self._is_sync_due = False
        try:
            os.fdatasync(self._file)
        except OSError as error:
            self._sync_error = error


def read_tail(path: Path) -> Tail | None:
    """The recorded tail; None without a note, or if both slots are damaged. Raises `OSError`."""
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return None
    slots = (_decode(content[start : start + _SLOT_BYTES]) for start in (0, _SLOT_BYTES))
    return max((tail for tail in slots if tail is not None), default=None)


def is_copied(path: Path) -> bool:
    """Whether the note was copied from another file. Raises `OSError`."""
    with path.open("rb") as file:
        inode, content = os.fstat(file.fileno()).st_ino, file.read(2 * _SLOT_BYTES)
    found = [_decode_inode(content[start : start + _SLOT_BYTES]) for start in (0, _SLOT_BYTES)]
    return any(found) and inode not in found


def _encode(tail: Tail, inode: int) -> bytes:
    record = _RECORD.pack(_MAGIC, tail.position, tail.digest)
    inode_field = _INODE.pack(inode, crc32(inode.to_bytes(8, "little")))
    return (record + _CHECKSUM.pack(crc32(record)) + inode_field).ljust(_SLOT_BYTES, b"\0")


def _decode_inode(slot: bytes) -> int | None:
    if len(slot) < _SLOT_BYTES:
        return None
    inode, checksum = _INODE.unpack_from(slot, _RECORD.size + _CHECKSUM.size)
    return int(inode) if checksum == crc32(inode.to_bytes(8, "little")) and inode else None


def _decode(slot: bytes) -> Tail | None:
    if len(slot) < _RECORD.size + _CHECKSUM.size:
        return None
    magic, position, digest = _RECORD.unpack_from(slot)
    (checksum,) = _CHECKSUM.unpack_from(slot, _RECORD.size)
    if magic != _MAGIC or checksum != crc32(slot[: _RECORD.size]):
        return None
    return Tail(Position(position), Digest(digest))
