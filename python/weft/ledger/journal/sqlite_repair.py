"""Repairs a copy of a damaged SQLite journal, so that more of its batches can be read and verified.

SQLite stops at the first frame of its write-ahead log with a wrong checksum. Each checksum depends on the previous one,
so one flipped bit hides all later frames, although they are undamaged. `repair_checksums` recomputes them over the
existing frames. The format is documented at sqlite.org/fileformat2.html, "The Write-Ahead Log".

The damaged bytes themselves are still wrong then. If only one bit of one batch is wrong, `repair_batch` finds it,
because the batch's digest is stored with it and in the next batch.
"""

import sqlite3
import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

from weft.ledger.journal.tail_note import is_copied
from weft.model.batch import unseal
from weft.model.digest_encoding import log_digest
from weft.model.errors import JournalDamaged
from weft.model.ids import Position
from weft.runtime.durable_sqlite import SQLITE_ERRORS

_HEADER_BYTES: Final = 32
_FRAME_BYTES: Final = 24
_MAGICS: Final = {0x377F0682: "<", 0x377F0683: ">"}
"""The first word of the file, and the byte order of its checksums."""
_MASK: Final = 0xFFFF_FFFF
_SEARCHED_BYTES_MAX: Final = 16 * 1024
"""The largest batch in which every bit is tried, which takes some seconds. Most batches have a few hundred bytes."""


def repair_checksums(path: Path) -> None:
    """Recompute the checksums of a write-ahead log in place. A file that is none stays as it is."""
    if path.exists() and (content := _with_checksums(path.read_bytes(), mends_salts=True)) is not None:
        path.write_bytes(content)


def _with_checksums(log: bytes, *, mends_salts: bool) -> bytes | None:
    """A write-ahead log with the checksums that its frames should have; None if it is not one.

    With `mends_salts`, a frame with wrong salts counts too if the next one has the right ones.
    """
    content = bytearray(log)
    if len(content) < _HEADER_BYTES:
        return None
    magic, _, page_bytes = struct.unpack_from(">III", content)
    order = _MAGICS.get(magic)
    if order is None or page_bytes < 512 or page_bytes & (page_bytes - 1):
        return None
    salts = content[16:24]
    sums = _sum(content[:24], (0, 0), order)
    struct.pack_into(">II", content, 24, *sums)
    for start in range(_HEADER_BYTES, len(content) - _FRAME_BYTES - page_bytes + 1, _FRAME_BYTES + page_bytes):
        following = start + _FRAME_BYTES + page_bytes
        if content[start + 8 : start + 16] != salts:
            if not mends_salts or content[following + 8 : following + 16] != salts:
                # The rest are frames from an earlier use of the file.
                break
            content[start + 8 : start + 16] = salts
        sums = _sum(content[start : start + 8], sums, order)
        sums = _sum(content[start + _FRAME_BYTES : following], sums, order)
        struct.pack_into(">II", content, start + 16, *sums)
    return bytes(content)


def was_cut_by_copying(journal: Path, note: Path) -> bool:
    """Whether an SQLite file ends before its tail note only because both were copied while the file was written.

    The write-ahead log then has no damaged frame, except that the last one may be cut off. Raises `OSError`.
    """
    log = journal.with_name(f"{journal.name}-wal")
    return is_copied(note) and log.exists() and _is_undamaged(log.read_bytes())


def _is_undamaged(content: bytes) -> bool:
    return not content or _with_checksums(content, mends_salts=False) == content


def repair_batch(path: Path, position: Position) -> bool:
    """Find and correct a single wrong bit in a batch. Returns whether it succeeded."""
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            # One bit distinguishes text from a blob of the same bytes.
            row = connection.execute(
                "SELECT digest, CAST(body AS BLOB) FROM batches WHERE position = ?", (position,)
            ).fetchone()
            named = connection.execute(
                "SELECT parent FROM batches WHERE position = ?1 + 1 UNION SELECT digest FROM tail WHERE position = ?1",
                (position,),
            ).fetchall()
            if row is None or row[1] is None:
                return False
            digests = {row[0], *(digest for (digest,) in named)}
            for body in _with_one_bit_changed(row[1]):
                if (digest := log_digest(body)) in digests:
                    parent = unseal(body, position, digest).batch.parent
                    connection.execute(
                        "UPDATE batches SET parent = ?, digest = ?, body = ? WHERE position = ?",
                        (parent, digest, body, position),
                    )
                    return True
    except (*SQLITE_ERRORS, JournalDamaged):
        pass
    return False


def _with_one_bit_changed(body: bytes) -> Iterator[bytes]:
    """The unchanged bytes, because only a digest may be wrong, and then versions with one bit changed."""
    yield body
    if len(body) > _SEARCHED_BYTES_MAX:
        return
    changed = bytearray(body)
    for index in range(len(changed)):
        for bit in range(8):
            changed[index] ^= 1 << bit
            yield bytes(changed)
            changed[index] ^= 1 << bit


def _sum(data: bytearray, sums: tuple[int, int], order: str) -> tuple[int, int]:
    first, second = sums
    words = struct.unpack(f"{order}{len(data) // 4}I", data)
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & _MASK
        second = (second + odd + first) & _MASK
    return first, second
