"""The file in which a witness stores blobs. It only grows, and is synced before a put is answered.

    blobs.log   "WEFTBLOB" | u32 version | u32 zero, then records without a gap:
                0 "WBR1" | 4 u32 length | 8 u64 height | 16 commitment, 32 | 48 CRC-32 of the 48 bytes before | 52 blob
    torn-N      an incomplete record that was found at offset N when the file was opened
    lock        held by the process that writes

All integers are little-endian. Heights grow with the offset. A validator leaves gaps in them, so that several
validators can store a blob at about the same height.

If power is cut during a write, the put was not answered, and the record is incomplete. When the file is opened again,
that record is moved away.

If a byte of a blob changes, reading it raises `BlobDamaged`, and putting the blob again repairs it. If a byte of a
record's head changes, the file is searched for the next valid record, so that later blobs are not lost; the damaged
part is recorded. A blob may itself contain the bytes of a record. This matters only after a damaged head, and the
search then prefers records that are consistent with the rest of the file.

Why not SQLite, as for the journal? It would write every blob twice, first to its write-ahead log, and a damaged page of
its tree could hide many blobs instead of one.
"""

import errno
import os
import struct
import zlib
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from weft.model.digest_encoding import sha3_hex
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed, LayerUnknown, Misconfigured
from weft.runtime.files import sync_directory, try_lock, write_synced
from weft.runtime.presence import Presence, holder_elsewhere

FILE_NAME: Final = "blobs.log"
LOCK_NAME: Final = "lock"
_START: Final = b"WEFTBLOB" + struct.pack("<II", 1, 0)
_MAGIC: Final = b"WBR1"
_HEAD: Final = struct.Struct("<4sIQ32s")
_CRC: Final = struct.Struct("<I")
HEAD_BYTES: Final = _HEAD.size + _CRC.size
_SEARCH_BYTES: Final = 1 << 20
_HEIGHT_MAX: Final = 2**53 - 1
"""The largest height that a list can contain. No witness gets this far."""
_OUT_OF_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class BlobEntry(NamedTuple):
    """The location of a blob."""

    height: int
    commitment: str
    offset: int
    size_bytes: int


class _Run(NamedTuple):
    """Consecutive records between two offsets."""

    begin: int
    end: int
    entries: list[BlobEntry]


class NewBlob(NamedTuple):
    """A blob to store, and its minimum height."""

    commitment: str
    blob: bytes
    height_min: int


class BlobLog:
    """The log of one directory. For one thread at a time, except that another may call `found` and `after`."""

    def __init__(self, directory: Path) -> None:
        """Open or create the log. Raises `Misconfigured` if the directory is unusable, or another process has it."""
        self.path = directory / FILE_NAME
        self.damaged_spans: list[tuple[int, int]] = []
        self.torn_bytes = 0
        self._entries: list[BlobEntry] = []
        self._by_commitment: dict[str, BlobEntry] = {}
        self.refuses: str | None = None
        """Why no more blobs are accepted, or None."""
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with ExitStack() as opened:
                lock = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
                opened.callback(os.close, lock)
                self._take_lock(lock, directory)
                opened.callback(Presence(directory / "lock").close)
                self._file = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
                opened.callback(os.close, self._file)
                self.size_bytes = self._begin()
                self._find_records()
                # An earlier process may have ended between writing and syncing a record. A client that puts this
                # blob again is told at once that it is stored, so it must be on disk by then.
                os.fsync(self._file)
                sync_directory(directory)
                self._opened = opened.pop_all()
        except OSError as error:
            raise Misconfigured(f"cannot use {directory}: {error.strerror}", variable="--data") from error

    @property
    def height(self) -> int:
        """The height of the last blob, 0 without any."""
        return self._entries[-1].height if self._entries else 0

    @property
    def count(self) -> int:
        """Number of stored blobs."""
        return len(self._by_commitment)

    def found(self, commitment: str) -> BlobEntry | None:
        """The location of a blob, if it is stored."""
        return self._by_commitment.get(commitment)

    def after(self, height: int, count_max: int) -> tuple[Sequence[BlobEntry], bool]:
        """The blobs above a height in order, and whether these are the last."""
        kept: list[BlobEntry] = []
        at = bisect_right(self._entries, height, key=lambda entry: entry.height)
        while len(kept) < count_max and at < len(self._entries):
            entry = self._entries[at]
            at += 1
            # A repaired blob has two records and is listed only with the valid one. The page is filled with later
            # entries instead, because an empty page would make the reader request it again and again.
            if self._by_commitment[entry.commitment] is entry:
                kept.append(entry)
        return kept, at >= len(self._entries)

    def read(self, commitment: str) -> bytes:
        """Return a blob, verified. Raises `BlobMissing`, `BlobDamaged`."""
        entry = self._by_commitment.get(commitment)
        if entry is None:
            raise BlobMissing(f"there is no blob {commitment} here", commitment=commitment)
        try:
            blob = _read(self._file, entry.offset, entry.size_bytes)
        except OSError as error:
            raise _damaged(self.path, entry, error.strerror or "") from error
        if sha3_hex(blob) != commitment:
            raise _damaged(self.path, entry, "checksum mismatch")
        return blob

    def append(self, drafts: Sequence[NewBlob]) -> list[BlobEntry]:
        """Store blobs in this order. All are on disk when this returns; those already stored stay where they are.

        Raises `LayerFailed` when none was stored, and `LayerUnknown` when a sync failed. After that nothing is accepted
        until the file is opened again, because the disk may have dropped data that it reported as written.
        """
        if self.refuses is not None:
            raise LayerFailed(f"{self.path} accepts no blobs: {self.refuses}")
        kept: dict[str, BlobEntry] = {}
        fresh: list[BlobEntry] = []
        parts: list[bytes] = []
        height, offset = self.height, self.size_bytes
        for draft in drafts:
            if draft.commitment in kept or self._is_kept(draft.commitment, kept):
                continue
            height = max(height + 1, draft.height_min)
            head = _HEAD.pack(_MAGIC, len(draft.blob), height, bytes.fromhex(draft.commitment))
            entry = BlobEntry(height, draft.commitment, offset + HEAD_BYTES, len(draft.blob))
            kept[draft.commitment] = entry
            fresh.append(entry)
            parts += [head, _CRC.pack(zlib.crc32(head)), draft.blob]
            offset += HEAD_BYTES + len(draft.blob)
        if fresh:
            self._write(b"".join(parts), offset)
            for entry in fresh:
                self._add(entry)
        return [kept[draft.commitment] for draft in drafts]

    def close(self) -> None:
        """Close the file and release the lock."""
        self._opened.close()

    def _is_kept(self, commitment: str, kept: dict[str, BlobEntry]) -> bool:
        """Whether an undamaged blob is stored; then adds it to `kept`."""
        entry = self._by_commitment.get(commitment)
        if entry is None:
            return False
        try:
            self.read(commitment)
        except BlobDamaged:
            return False
        kept[commitment] = entry
        return True

    def _write(self, data: bytes, end: int) -> None:
        try:
            view, offset = memoryview(data), self.size_bytes
            while view:
                count = os.pwrite(self._file, view, offset)
                view, offset = view[count:], offset + count
        except OSError as error:
            self._take_back()
            why = "the disk is full" if error.errno in _OUT_OF_SPACE else str(error.strerror)
            raise LayerFailed(f"could not write to {self.path}: {why}") from error
        try:
            os.fsync(self._file)
        except OSError as error:
            self.refuses = f"the disk failed to sync ({error.strerror}); restart the server once the disk is repaired"
            raise LayerUnknown(f"{self.path}: {self.refuses}") from error
        self.size_bytes = end

    def _take_back(self) -> None:
        """Remove an incompletely written record."""
        try:
            os.ftruncate(self._file, self.size_bytes)
        except OSError as error:
            self.refuses = f"the disk failed in the middle of a record ({error.strerror}); restart the server"

    def _take_lock(self, lock: int, directory: Path) -> None:
        if not try_lock(lock) or holder_elsewhere(directory / "lock") is not None:
            raise Misconfigured(
                f"{directory} is in use by another witness; stop that one, or give this one its own directory",
                variable="--data",
            )

    def _begin(self) -> int:
        """Check the file's head, and write it if the file is new. Returns the size of the file."""
        size_bytes = os.fstat(self._file).st_size
        start = _read(self._file, 0, min(size_bytes, len(_START)))
        if size_bytes < len(_START) and _START.startswith(start):
            # The file is new, or power was cut while it was created.
            os.pwrite(self._file, _START, 0)
            os.fsync(self._file)
            return len(_START)
        if start != _START:
            raise Misconfigured(f"{self.path} is not a blob log that this version can read", variable="--data")
        return size_bytes

    def _find_records(self) -> None:
        offset, end = len(_START), self.size_bytes
        while offset < end:
            run = self._run_from(offset, end, self.height)
            if run is None:
                self._find_others(offset, end)
                return
            for entry in run.entries:
                self._add(entry)
            offset = run.end

    def _find_others(self, offset: int, end: int) -> None:
        """Continue after a damaged head, or move the incomplete end away.

        A blob may contain the bytes of records, for example a part of such a file. So if a record follows at the end
        that the damaged head gives, this length is trusted. Otherwise the longest run of possible records counts, and
        then those before and after it that agree with it by offset and height.
        """
        while offset < end:
            head = _read(self._file, offset, HEAD_BYTES)
            said = offset + HEAD_BYTES + _HEAD.unpack_from(head)[1] if len(head) == HEAD_BYTES else end
            # A valid head with an incomplete blob means that the file was cut off there; nothing follows.
            is_cut_off = _is_head(head) and said > end
            following = self._run_from(said, end, self.height) if said < end else None
            runs = [following] if following is not None else self._choose(self._runs(offset + 1, end, self.height), end)
            if is_cut_off or not runs:
                self._put_aside(offset, end)
                return
            # Continue after the first run only, because the next damaged head may again say where its record ends.
            self.damaged_spans.append((offset, runs[0].begin))
            for entry in runs[0].entries:
                self._add(entry)
            offset = runs[0].end

    def _run_from(self, offset: int, end: int, height: int) -> "_Run | None":
        """The consecutive records with growing heights that start at an offset."""
        entries: list[BlobEntry] = []
        at = offset
        while at < end and (entry := self._record_at(at, end)) is not None and entry.height > height:
            entries.append(entry)
            height, at = entry.height, entry.offset + entry.size_bytes
        return _Run(offset, at, entries) if entries else None

    def _runs(self, begin: int, end: int, height: int) -> "list[_Run]":
        """Every possible run of records, including those inside blobs."""
        runs: list[_Run] = []
        seen: set[int] = set()
        at = begin
        while at < end:
            window = _read(self._file, at, _SEARCH_BYTES + len(_MAGIC) - 1)
            position = window.find(_MAGIC)
            while position >= 0:
                if at + position not in seen and (run := self._run_from(at + position, end, height)) is not None:
                    runs.append(run)
                    seen.update(entry.offset - HEAD_BYTES for entry in run.entries)
                position = window.find(_MAGIC, position + 1)
            at += _SEARCH_BYTES
        return runs

    def _choose(self, runs: "list[_Run]", end: int) -> "list[_Run]":
        """Select runs that agree with each other: the longest first, then those that fit before and after it."""
        chosen: list[_Run] = []
        # A run that reaches the end of the file is not part of a blob.
        for run in sorted(runs, key=lambda one: (one.end < end, one.begin - one.end, one.begin)):
            at = bisect_right(chosen, run.begin, key=lambda one: one.begin)
            before, behind = chosen[at - 1] if at > 0 else None, chosen[at] if at < len(chosen) else None
            if before is not None and (before.end > run.begin or before.entries[-1].height >= run.entries[0].height):
                continue
            if behind is not None and (run.end > behind.begin or run.entries[-1].height >= behind.entries[0].height):
                continue
            chosen.insert(at, run)
        return chosen

    def _record_at(self, offset: int, end: int) -> BlobEntry | None:
        """The complete record at an offset, if there is one."""
        head = _read(self._file, offset, HEAD_BYTES)
        if not _is_head(head):
            return None
        _, size_bytes, height, commitment = _HEAD.unpack_from(head)
        if offset + HEAD_BYTES + size_bytes > end or height > _HEIGHT_MAX:
            return None
        return BlobEntry(height, commitment.hex(), offset + HEAD_BYTES, size_bytes)

    def _put_aside(self, offset: int, end: int) -> None:
        """Cut off the damaged end, after copying it to a separate file."""
        parts = (_read(self._file, at, _SEARCH_BYTES) for at in range(offset, end, _SEARCH_BYTES))
        write_synced(self.path.with_name(f"torn-{offset}"), parts)
        os.ftruncate(self._file, offset)
        os.fsync(self._file)
        self.torn_bytes = end - offset
        self.size_bytes = offset

    def _add(self, entry: BlobEntry) -> None:
        # In this order, because another thread that lists entries looks up each one it sees.
        self._by_commitment[entry.commitment] = entry
        self._entries.append(entry)


def _is_head(head: bytes) -> bool:
    """Whether this is a valid record head."""
    if len(head) < HEAD_BYTES or not head.startswith(_MAGIC):
        return False
    (checksum,) = _CRC.unpack_from(head, _HEAD.size)
    return bool(zlib.crc32(head[: _HEAD.size]) == checksum)


def _read(descriptor: int, offset: int, size_bytes: int) -> bytes:
    """Read this many bytes, or fewer at the end of the file."""
    parts: list[bytes] = []
    while size_bytes and (part := os.pread(descriptor, size_bytes, offset)):
        parts.append(part)
        offset, size_bytes = offset + len(part), size_bytes - len(part)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def _damaged(path: Path, entry: BlobEntry, why: str) -> BlobDamaged:
    return BlobDamaged(
        f"blob {entry.commitment} at offset {entry.offset} of {path} is damaged: {why}; put it again to repair it",
        commitment=entry.commitment,
        height=entry.height,
    )
