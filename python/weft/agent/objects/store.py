"""The object store on this machine's disk. Each object is one file, named by its SHA-256.

    DIR/objects/ab/ab12…            the bytes
    DIR/objects/ab/ab12….chunks     the digests of its blocks or, by their length, of its chunks (`object_digests`)
    DIR/incoming/                   what is being received; emptied when the store is opened
    DIR/incoming/format-2/          an empty folder, which keeps 0.5.0 and earlier versions out (`_mark_format`)
    DIR/lock                        held by the process that uses the store; `weft node` adds lock.holder

A file gets its name only when it is complete: it is written under another name, hashed meanwhile, synced, and renamed
if the hash is right. The digests are synced and renamed first, so every object has them. They allow parts to be
verified. An object of one block needs none, because its name is its digest. If a file does not match its name or its
digests, it is corrupt.

What if the disk is full or cannot be written? The put fails with an error that says so, and the received part is
removed; stored objects are not affected. For some minutes the store then reports only the space that is certain, or
none. Otherwise the coordinator would plan copies for this node again and again, and other copies would wait for them.
What if a file was changed from outside? Readers get `ObjectCorrupt` and no
bytes, and the scrubber finds it too. What if a file cannot be read because the machine is out of descriptors or memory,
or a permission is missing? That is `StoreUnreadable`, and the copy stays recorded as good. A copy counts as lost only
if the medium has lost it, the file is gone, or its bytes have changed. What if only the page cache has wrong bytes, or
the medium failed once? Every bad read is repeated from the medium, and only the second one counts, because this may be
the last copy.
"""

import contextlib
import errno
import hashlib
import os
import threading
import time
import weakref
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Final, Self

from weft.dataplane.object_digests import DIGEST_BYTES, block_digests, matches
from weft.model.constants import COUNT_MAX, MIB
from weft.model.errors import (
    Misconfigured,
    ObjectCorrupt,
    ObjectNotFound,
    StoreFailed,
    StoreFull,
    StoreUnreadable,
    WeftError,
)
from weft.model.object import (
    BLOCK_BYTES,
    CHUNK_BYTES,
    ObjectHash,
    block_count,
    chunk_count,
    chunk_size,
    is_content_hash,
)
from weft.runtime.closing import Closeable
from weft.runtime.files import sync_directory, try_lock
from weft.runtime.presence import holder_elsewhere

STORE_SPARE_BYTES: Final = 256 * MIB
"""Free space that objects leave on a disk, because a full disk breaks everything else on it."""
_DERIVED_CHUNKS_MAX: Final = 1_024
"""Chunks with a single stored digest whose block digests are kept in memory: 8 MiB, for 16 GiB of objects."""
_CHUNKS: Final = ".chunks"
_OUT_OF_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_LOST: Final = frozenset(
    {
        errno.EIO,
        errno.EREMOTEIO,
        errno.ENODATA,
        errno.EBADMSG,
        errno.EILSEQ,
        errno.EUCLEAN,
        errno.ENOENT,
        errno.ENOTDIR,
        errno.EISDIR,
        errno.ELOOP,
    }
)
"""The errors of a file whose bytes are lost: the medium cannot read them, their checksum is wrong, or the file is gone.
All other errors (no free descriptors or memory, a missing permission, an interruption) are about this process at this
moment, not about the bytes."""
_SHORT_OF_RESOURCES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EINTR, errno.EAGAIN})
"""Errors of a write that say nothing about the disk."""
_DOUBT_S: Final = 120.0
"""How long a failed write limits the reported space. A shorter pause would try a broken disk too often, and a longer
one would leave a repaired disk unused."""
_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


class Store(Closeable):
    """The objects in one directory. Thread-safe. As a context manager, it unlocks the directory at the end.

    `capacity_bytes` limits the space for all objects; None means the size of the disk.
    """

    def __init__(
        self,
        directory: Path,
        *,
        capacity_bytes: int | None = None,
        spare_bytes: int = STORE_SPARE_BYTES,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self.directory = directory
        self._objects = directory / "objects"
        self._incoming = directory / "incoming"
        self._format_mark = self._incoming / "format-2"
        self._is_marked = False
        self._capacity_bytes = capacity_bytes
        self._spare_bytes = spare_bytes
        self._disk = RealDisk()
        self._lock = threading.Lock()
        self._sizes: dict[ObjectHash, int] = {}
        self._promised_bytes = 0
        """The sizes of all objects that are being received."""
        self._written_bytes = 0
        """How much of them is on the disk already."""
        self.used_bytes = 0
        """The space that objects use."""
        self._received = 0
        self._now_s = now_s
        self._limit = (0.0, 0)
        """Until the first number, a time, at most this many bytes are reported as free, because more did not fit."""
        self._derived_digests = lru_cache(_DERIVED_CHUNKS_MAX)(self._derive_digests)
        self._unlock = weakref.finalize(self, os.close, self._take())
        # Threads may still write while Python exits.
        self._unlock.atexit = False
        try:
            self._find_objects()
        except OSError as error:
            self._unlock()
            raise self._failed("list its contents", error) from error

    @property
    def free_bytes(self) -> int:
        """The free space for objects, as far as writes succeed.

        Objects that are being received are not subtracted, since they may fail.
        """
        if _is_read_only(self.directory):
            return 0
        space_bytes = self._space_bytes()
        until_s, limit_bytes = self._limit
        return min(space_bytes, limit_bytes) if self._now_s() < until_s else space_bytes

    def hashes(self) -> list[ObjectHash]:
        with self._lock:
            return sorted(self._sizes)

    def size_of(self, object_hash: ObjectHash) -> int | None:
        return self._sizes.get(object_hash)

    def begin(self, object_hash: ObjectHash, size_bytes: int) -> "IncomingObject":
        """Begin to receive an object. Raises `StoreFull` if there is no space for all of it, or `StoreFailed`.

        The space is reserved at once, so that two objects that do not fit together are not both begun.
        """
        if not is_content_hash(object_hash):
            raise ObjectNotFound(
                f"{object_hash!r} is not a SHA-256 hash, so the data cannot be verified",
                hash=object_hash,
            )
        with self._lock:
            # A write is tried even if an earlier one failed: its error names the cause, and it may succeed.
            free_bytes = self._space_bytes(self._promised_bytes, self._written_bytes)
            if size_bytes > free_bytes:
                raise StoreFull(
                    f"{self.directory} has {free_bytes} bytes free and the object needs {size_bytes}; free some "
                    "space, or raise --store-capacity",
                    path=str(self.directory),
                    wanted_bytes=size_bytes,
                    free_bytes=free_bytes,
                )
            self._promised_bytes += size_bytes
            self._received += 1
            path = self._incoming / f"{object_hash}.{self._received}"
        try:
            descriptor = self._disk.create(path)
        except OSError as error:
            self._release_promise(size_bytes, 0)
            raise self._write_failed("create a file", error) from error
        return IncomingObject(self, object_hash, size_bytes, path, descriptor)

    def read(self, object_hash: ObjectHash, offset: int, into: memoryview) -> bytes:
        """Fill `into` with whole blocks of one chunk, and return the digests that verified them.

        Raises `ObjectNotFound`, `ObjectCorrupt` if the bytes have changed, and `StoreUnreadable` if they cannot be read
        now.
        """
        try:
            return self._read(object_hash, offset, into)
        except ObjectCorrupt:
            self._drop_cache(object_hash)
            return self._read(object_hash, offset, into)

    def _read(self, object_hash: ObjectHash, offset: int, into: memoryview) -> bytes:
        digests = self._digests(object_hash, offset, len(into))
        path = self._path(object_hash)
        try:
            count = self._disk.read(path, offset, into)
        except FileNotFoundError as error:
            raise self._unknown(object_hash) from error
        except OSError as error:
            raise self._unreadable(object_hash, error) from error
        if count < len(into) or not matches(into, digests):
            raise ObjectCorrupt(
                f"chunk {offset // CHUNK_BYTES} of {object_hash} is corrupt in {path}", hash=object_hash
            )
        return digests

    def check_chunk(self, object_hash: ObjectHash, index: int, whole: "hashlib._Hash") -> int:
        """Verify a chunk and add it to the hash of the object; returns its size. Raises like `read`."""
        size_bytes = self._size(object_hash)
        chunk = memoryview(bytearray(chunk_size(size_bytes, index)))
        self.read(object_hash, index * CHUNK_BYTES, chunk)
        whole.update(chunk)
        return len(chunk)

    def check(self, object_hash: ObjectHash) -> None:
        """Read and verify an object.

        Raises `ObjectNotFound`, `ObjectCorrupt` if it does not match its name, and `StoreUnreadable` if it cannot be
        read now.
        """
        self.check_whole(object_hash, self._hash(object_hash))

    def check_whole(self, object_hash: ObjectHash, whole: "hashlib._Hash") -> None:
        """Compare the hash of all chunks with the object's name, and the file's size with the recorded one."""
        try:
            on_disk = self._path(object_hash).stat().st_size
        except OSError as error:
            raise self._unreadable(object_hash, error) from error
        is_good = on_disk == self._size(object_hash) and (
            whole.hexdigest() == object_hash or self._hash_from_medium(object_hash) == object_hash
        )
        if not is_good:
            raise ObjectCorrupt(f"the file of {object_hash} does not match its hash", hash=object_hash)

    def _hash_from_medium(self, object_hash: ObjectHash) -> str:
        """Read all of an object again, and hash it."""
        self._drop_cache(object_hash)
        return self._hash(object_hash).hexdigest()

    def _hash(self, object_hash: ObjectHash) -> "hashlib._Hash":
        whole = hashlib.sha256()
        for index in range(chunk_count(self._size(object_hash))):
            self.check_chunk(object_hash, index, whole)
        return whole

    def _drop_cache(self, object_hash: ObjectHash) -> None:
        """Have the next read of an object come from the medium instead of the page cache."""
        path = self._path(object_hash)
        for one in (path, path.with_name(path.name + _CHUNKS)):
            # If this fails, the next read reports the cause.
            with contextlib.suppress(OSError), one.open("rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def remove(self, object_hash: ObjectHash) -> bool:
        """Delete an object; returns False if it was not stored. When this returns, no power cut brings it back.

        Raises `StoreFailed` if its file cannot be removed. Then the object stays in the index, so this can be repeated.
        """
        with self._lock:
            size_bytes = self._sizes.get(object_hash)
            if size_bytes is None:
                return False
            try:
                self._remove_files(object_hash)
            except OSError as error:
                raise self._failed(f"remove {object_hash}", error) from error
            del self._sizes[object_hash]
            self.used_bytes -= size_bytes
        return True

    def discard(self, object_hash: ObjectHash) -> None:
        """Stop serving a damaged copy, and remove its file if the disk allows it.

        A file that stays is found again when the store is next opened, or replaced by a good copy.
        """
        with self._lock:
            self.used_bytes -= self._sizes.pop(object_hash, 0)
            with contextlib.suppress(OSError):
                self._remove_files(object_hash)

    def _remove_files(self, object_hash: ObjectHash) -> None:
        """Remove an object's files, which a crash must not leave or bring back. Needs the lock: a new copy of the
        object may arrive at this moment."""
        path = self._path(object_hash)
        self._disk.remove(path)
        self._disk.remove(path.with_name(path.name + _CHUNKS))
        if path.parent.exists():
            self._disk.sync_folder(path.parent)

    def close(self) -> None:
        """Unlock the directory. Safe to repeat."""
        self._unlock()

    def _take(self) -> int:
        """Create the directories and take the lock, without which two processes would delete each other's files."""
        try:
            for folder in (self._objects, self._incoming):
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor = os.open(self.directory / "lock", os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            is_ours = try_lock(descriptor) and holder_elsewhere(self.directory / "lock") is None
        except OSError as error:
            raise Misconfigured(
                f"cannot store objects in {self.directory}: {error.strerror}; choose another directory with --objects",
                variable="--objects",
            ) from error
        if not is_ours:
            os.close(descriptor)
            raise Misconfigured(
                f"another process stores objects in {self.directory}; choose another directory with --objects",
                variable="--objects",
            )
        return descriptor

    def _find_objects(self) -> None:
        for left_over in self._incoming.iterdir():
            if left_over != self._format_mark:
                self._disk.remove(left_over)
        for path in self._objects.glob("??/*"):
            if path.suffix == _CHUNKS and not path.with_suffix("").exists():
                # A crash between the two renames of `_keep`, or between the two removals, leaves the digests.
                self._disk.remove(path)
            if not is_content_hash(ObjectHash(path.name)):
                continue
            size_bytes = path.stat().st_size
            chunks = path.with_name(path.name + _CHUNKS)
            lengths = block_count(size_bytes) * DIGEST_BYTES, chunk_count(size_bytes) * DIGEST_BYTES
            if size_bytes > BLOCK_BYTES and _length(chunks) not in lengths:
                # This store never leaves such a file. Without correct digests it cannot be served.
                self._disk.remove(path)
                self._disk.remove(chunks)
                continue
            self._sizes[ObjectHash(path.name)] = size_bytes
            self.used_bytes += size_bytes

    def _path(self, object_hash: ObjectHash) -> Path:
        return self._objects / object_hash[:2] / object_hash

    def _size(self, object_hash: ObjectHash) -> int:
        size_bytes = self._sizes.get(object_hash)
        if size_bytes is None:
            raise self._unknown(object_hash)
        return size_bytes

    def _digests(self, object_hash: ObjectHash, offset: int, size_bytes: int) -> bytes:
        """The digests that verify whole blocks of one chunk."""
        object_bytes = self._size(object_hash)
        if not 0 <= offset <= object_bytes - size_bytes:
            raise ObjectNotFound(f"{object_hash} has no {size_bytes} bytes at offset {offset}", hash=object_hash)
        if not size_bytes:
            return b""
        if object_bytes <= BLOCK_BYTES:
            return bytes.fromhex(object_hash)
        path = self._path(object_hash).with_suffix(_CHUNKS)
        index, offset_in_chunk = divmod(offset, CHUNK_BYTES)
        try:
            if path.stat().st_size == block_count(object_bytes) * DIGEST_BYTES:
                return self._stored_digests(path, offset // BLOCK_BYTES, block_count(size_bytes))
            if size_bytes == chunk_size(object_bytes, index):
                return self._stored_digests(path, index, 1)
        except OSError as error:
            raise self._unreadable(object_hash, error) from error
        start = offset_in_chunk // BLOCK_BYTES * DIGEST_BYTES
        return self._derived_digests(object_hash, index)[start : start + block_count(size_bytes) * DIGEST_BYTES]

    def _stored_digests(self, path: Path, first: int, count: int) -> bytes:
        digests = bytearray(count * DIGEST_BYTES)
        if self._disk.read(path, first * DIGEST_BYTES, memoryview(digests)) < len(digests):
            raise ObjectCorrupt(f"the digests of {path.stem} are truncated", hash=path.stem)
        return bytes(digests)

    def _derive_digests(self, object_hash: ObjectHash, index: int) -> bytes:
        """Verify a chunk that has a single digest, and compute those of its blocks."""
        chunk = memoryview(bytearray(chunk_size(self._size(object_hash), index)))
        self._read(object_hash, index * CHUNK_BYTES, chunk)
        return block_digests(chunk)

    def _mark_format(self) -> None:
        """Keep out 0.5.0 and earlier versions, which would delete objects in this format as damaged.

        They first remove the files in `incoming`, and refuse to start if that fails, as it does for a folder.
        """
        if not self._is_marked:
            self._format_mark.mkdir(mode=0o700, exist_ok=True)
            self._disk.sync_folder(self._incoming)
            self._is_marked = True

    def _keep(self, draft: "IncomingObject", digests: bytes) -> None:
        """Give a complete file its name. The object exists only after the last rename."""
        path = self._path(draft.object_hash)
        chunks = path.with_name(path.name + _CHUNKS)
        beside = draft.path.with_name(draft.path.name + _CHUNKS)
        try:
            self._mark_format()
            path.parent.mkdir(mode=0o700, exist_ok=True)
            if has_digests := draft.size_bytes > BLOCK_BYTES:
                descriptor = self._disk.create(beside)
                try:
                    self._disk.write(descriptor, memoryview(digests))
                    self._disk.sync(descriptor)
                finally:
                    os.close(descriptor)
            with self._lock:
                # The same object may have been received twice at once. Then the second file replaces an equal one.
                if has_digests:
                    self._disk.rename(beside, chunks)
                self._disk.rename(draft.path, path)
                self._disk.sync_folder(path.parent)
                if draft.object_hash not in self._sizes:
                    self._sizes[draft.object_hash] = draft.size_bytes
                    self.used_bytes += draft.size_bytes
        except OSError as error:
            with contextlib.suppress(OSError):
                self._disk.remove(beside)
            raise self._write_failed(f"keep {draft.object_hash}", error) from error

    def _space_bytes(self, promised_bytes: int = 0, written_bytes: int = 0) -> int:
        """The free space according to the disk and the capacity, less what was promised to objects in transfer.

        The disk has subtracted what they have written already.
        """
        try:
            on_disk = self._disk.free_bytes(self.directory) - self._spare_bytes - (promised_bytes - written_bytes)
        except OSError:
            # If not even the free space can be read, the disk takes no more objects.
            return 0
        if self._capacity_bytes is not None:
            on_disk = min(on_disk, self._capacity_bytes - self.used_bytes - promised_bytes)
        return max(0, on_disk)

    def _note_written(self, size_bytes: int) -> None:
        with self._lock:
            self._written_bytes += size_bytes

    def _release_promise(self, size_bytes: int, written_bytes: int) -> None:
        with self._lock:
            self._promised_bytes -= size_bytes
            self._written_bytes -= written_bytes

    def _unknown(self, object_hash: ObjectHash) -> ObjectNotFound:
        return ObjectNotFound(f"this node has no copy of {object_hash}", hash=object_hash)

    def _unreadable(self, object_hash: ObjectHash, error: OSError) -> WeftError:
        """The error for a failed read: the disk has lost the bytes, or they cannot be read now."""
        if error.errno in _LOST:
            return ObjectCorrupt(f"cannot read the file of {object_hash}: {error.strerror}", hash=object_hash)
        return StoreUnreadable(
            f"cannot read the file of {object_hash} now: {error.strerror}; the copy is kept and will be retried",
            path=str(self.directory),
            reason=errno.errorcode.get(error.errno or 0, ""),
        )

    def _write_failed(self, doing: str, error: OSError, written_bytes: int = 0) -> WeftError:
        """The error for a failed write of an object. The store reports less space for a while.

        A quota, or the largest file that the disk allows, does not show in the free space. Then as much fits as was
        written before the error. A read-only disk needs no such limit, since `free_bytes` recognizes it.
        """
        if error.errno not in _SHORT_OF_RESOURCES and not _is_read_only(self.directory):
            self._limit = self._now_s() + _DOUBT_S, written_bytes if error.errno in _OUT_OF_SPACE else 0
        return self._failed(doing, error)

    def _failed(self, doing: str, error: OSError) -> WeftError:
        if error.errno in _OUT_OF_SPACE:
            return StoreFull(
                f"the disk of {self.directory} is full: could not {doing}", path=str(self.directory), free_bytes=0
            )
        return StoreFailed(
            f"disk error in {self.directory}: could not {doing}: {error.strerror}",
            path=str(self.directory),
            reason=errno.errorcode.get(error.errno or 0, ""),
        )


def _is_read_only(folder: Path) -> bool:
    """Whether the file system of a folder takes no writes."""
    try:
        return bool(os.statvfs(folder).f_flag & os.ST_RDONLY)
    except OSError:
        return True


def _start_writeback(descriptor: int, offset: int, size_bytes: int) -> None:
    """Have the kernel begin to write a range to the disk. Dirty pages stay cached, and the sync reports any error."""
    with contextlib.suppress(OSError):
        os.posix_fadvise(descriptor, offset, size_bytes, os.POSIX_FADV_DONTNEED)


def _length(path: Path) -> int | None:
    """A file's size, or None if it does not exist. Raises if that cannot be determined."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None


class IncomingObject:
    """An object that is being received. It ends with `commit` or `discard`; as a context manager, it is discarded."""

    def __init__(self, store: Store, object_hash: ObjectHash, size_bytes: int, path: Path, descriptor: int) -> None:
        self.object_hash = object_hash
        self.size_bytes = size_bytes
        self.path = path
        self._store = store
        self._descriptor = descriptor
        self._whole = hashlib.sha256()
        self._digests = bytearray()
        self._received_bytes = 0
        self._open = True

    def append(self, chunk: memoryview) -> None:
        """Append the next chunk. Raises `StoreFull` or `StoreFailed`; after that the draft can only be discarded."""
        if self._received_bytes + len(chunk) > self.size_bytes:
            raise ObjectCorrupt(
                f"received more than {self.size_bytes} bytes for {self.object_hash}", hash=self.object_hash
            )
        try:
            self._store._disk.write(self._descriptor, chunk)  # noqa: SLF001 — a draft is the store's own.
        except OSError as error:
            raise self._store._write_failed("write", error, self._received_bytes) from error  # noqa: SLF001 — as above.
        if self.size_bytes > BLOCK_BYTES:
            # The disk works while the chunk is hashed and the next one arrives, so little is left for the sync.
            _start_writeback(self._descriptor, self._received_bytes, len(chunk))
        self._whole.update(chunk)
        if self.size_bytes > BLOCK_BYTES:
            self._digests += block_digests(chunk)
        self._received_bytes += len(chunk)
        self._store._note_written(len(chunk))  # noqa: SLF001 — as above.

    def commit(self) -> None:
        """Store the object. Raises `ObjectCorrupt` if the bytes do not match its hash, `StoreFull` or `StoreFailed`."""
        try:
            if self._received_bytes != self.size_bytes or self._whole.hexdigest() != self.object_hash:
                raise ObjectCorrupt(
                    f"the {self._received_bytes} received bytes do not match {self.object_hash}", hash=self.object_hash
                )
            try:
                self._store._disk.sync(self._descriptor)  # noqa: SLF001 — as above.
            except OSError as error:
                raise self._store._write_failed("sync", error) from error  # noqa: SLF001 — as above.
            self._store._keep(self, bytes(self._digests))  # noqa: SLF001 — as above.
        finally:
            self.discard()

    def discard(self) -> None:
        """Remove the received part, unless the object was stored. Safe to repeat."""
        if not self._open:
            return
        self._open = False
        # NFS and FUSE report delayed write errors here. The descriptor is closed anyway, and the content is not needed.
        with contextlib.suppress(OSError):
            os.close(self._descriptor)
        # A file that cannot be removed now is removed when the store is next opened.
        with contextlib.suppress(OSError):
            self._store._disk.remove(self.path)  # noqa: SLF001 — as above.
        self._store._release_promise(self.size_bytes, self._received_bytes)  # noqa: SLF001 — as above.

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.discard()


class RealDisk:
    """The machine's own disk."""

    def create(self, path: Path) -> int:
        """Create a new empty file."""
        return os.open(path, _CREATE, 0o600)

    def write(self, descriptor: int, data: memoryview) -> None:
        """Append all of the data. The kernel may write only a part of it at a time."""
        while data:
            data = data[os.write(descriptor, data) :]

    def sync(self, descriptor: int) -> None:
        """Return when the written data survives a power cut."""
        os.fsync(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file atomically."""
        source.replace(target)

    def sync_folder(self, folder: Path) -> None:
        """Return when the file names in a folder survive a power cut."""
        sync_directory(folder)

    def remove(self, path: Path) -> None:
        """Remove a file, if it exists."""
        path.unlink(missing_ok=True)

    def read(self, path: Path, offset: int, into: memoryview) -> int:
        """Fill `into`. Opens the file each time; if it was replaced meanwhile, the new file has the same object."""
        done = 0
        with path.open("rb", buffering=0) as file:
            file.seek(offset)
            while done < len(into) and (count := file.readinto(into[done:])):
                done += count
        return done

    def free_bytes(self, folder: Path) -> int:
        """The space that an ordinary user may still write."""
        seen = os.statvfs(folder)
        # A file system without a limit may report exabytes, which the coordinator would reject.
        return min(seen.f_bavail * seen.f_frsize, COUNT_MAX)
