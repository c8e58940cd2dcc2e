"""Files that programs have open.

All programs that have one file open share it, as on a disk: a reader sees what is appended meanwhile. Written content
is in a temporary file until it is stored in the cluster, which happens when a program closes the file or calls fsync.

A file belongs to its path until it is removed, renamed or replaced. Programs that have it open then go on with it, and
it is not stored any more.
"""

import errno
import os
import secrets
import threading
import time
from collections.abc import Callable
from enum import IntEnum
from typing import Protocol

import msgspec

from weft.client.objects.temporary_files import ScratchFile, full_disk_explained
from weft.frontends.mount.errors_and_attributes import Changes, Entry, entry_of, errors_as_numbers, identity_of
from weft.frontends.mount.running_hash import RunningHash
from weft.model.object import ObjectHash
from weft.model.object_name import FileAttributes

_PART_BYTES = 1 << 20


class Content(Protocol):
    """The stored content of an open file, which stays readable until it is closed."""

    size_bytes: int
    identity: int

    def load(self) -> None:
        """Make sure that it stays readable, whatever happens to its name. Raises ObjectNotFound if it is too late."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes from an offset on, fewer at the end."""

    def close(self) -> None:
        """The file is closed."""


class Edit(IntEnum):
    """How a file has changed since it was stored. Of several changes, the highest counts."""

    APPENDED = 0
    """Only with O_APPEND, so the new bytes may follow any other version."""
    MODIFIED = 1
    """In place, so it must replace only the version that it was made from."""
    REWRITTEN = 2
    """From nothing, so it replaces any version."""


class SharedFile:
    """A file that is open, for all programs that have it open."""

    def __init__(
        self, path: str, attributes: FileAttributes, content: Content | None = None, *, identity: int | None = None
    ) -> None:
        self.path: str | None = path
        """Where it is stored; None once it was removed or replaced."""
        self.attributes = attributes
        self.identity = identity or (identity_of(secrets.token_bytes(16)) if content is None else content.identity)
        self.stored_identity = self.identity
        self.users = 0
        self.writers = 0
        self.lock = threading.RLock()
        """Held while the content is stored: it must not change then."""
        self.is_changed = content is None
        """Whether the content differs from the stored one."""
        self.edit = Edit.APPENDED
        self.has_new_attributes = False
        self.changed_ns = attributes.modified_ns
        """When its content or its attributes last changed."""
        self._content = content
        """What was stored when it was opened."""
        self._scratch: ScratchFile | None = None
        self._hash = RunningHash()
        self._is_closed = False

    @property
    def entry(self) -> Entry:
        """What it is now."""
        return entry_of(self.attributes, self.size_bytes, self.changed_ns, self.identity)

    @property
    def is_written(self) -> bool:
        """Whether the file here counts, whatever other machines have stored under its path."""
        return bool(self.writers) or self.is_changed

    @property
    def size_bytes(self) -> int:
        """Its size now."""
        if self._is_closed:
            raise _closed(self.path)
        if (scratch := self._scratch) is not None:
            return os.fstat(scratch.fileno()).st_size
        return 0 if self._content is None else self._content.size_bytes

    @property
    def descriptor(self) -> int:
        """The temporary file with the content."""
        return self._written(self.size_bytes).fileno()

    @property
    def known_hash(self) -> ObjectHash | None:
        """The hash of the content, if that was written in order."""
        with self.lock:
            return self._hash.result(self.size_bytes)

    def load(self) -> None:
        """Make sure that the content stays readable until the file is closed."""
        with self.lock:
            if self._scratch is None and self._content is not None:
                self._content.load()

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes from an offset on, fewer at the end."""
        if (scratch := self._scratch) is not None:
            return os.pread(scratch.fileno(), size_bytes, offset)
        with self.lock:
            if self._scratch is not None:
                return os.pread(self._scratch.fileno(), size_bytes, offset)
            return b"" if self._content is None else self._content.read(offset, size_bytes)

    def write(self, offset: int, data: bytes, edit: Edit) -> None:
        """Write all of the data."""
        with self.lock:
            self._hash.invalidate(offset)
            _write(self._written(self.size_bytes).fileno(), offset, data)
            self._hash.add(offset, data)
            self._note_change(edit)

    def set_size(self, size_bytes: int, edit: Edit) -> None:
        """Make the file longer or shorter."""
        with self.lock:
            self._hash.invalidate(size_bytes)
            os.ftruncate(self._written(min(size_bytes, self.size_bytes)).fileno(), size_bytes)
            self._note_change(edit)

    def change(self, changes: Changes) -> None:
        """Change attributes."""
        with self.lock:
            if self._is_closed:
                raise _closed(self.path)
            self.attributes = changes.apply(self.attributes)
            self.has_new_attributes = True
            self.changed_ns = time.time_ns()

    def end(self) -> None:
        """Free what it needs. No program has it open any more."""
        with self.lock:
            self._is_closed = True
        if self._scratch is not None:
            self._scratch.close()
        if self._content is not None:
            self._content.close()

    def _note_change(self, edit: Edit) -> None:
        self.edit = max(self.edit, edit)
        self.is_changed = True
        self.changed_ns = time.time_ns()
        self.attributes = msgspec.structs.replace(self.attributes, modified_ns=self.changed_ns)

    def _written(self, kept_bytes: int) -> ScratchFile:
        """The temporary file. At first, it gets this much of the stored content."""
        if self._scratch is None:
            scratch = ScratchFile()
            try:
                for offset in range(0, kept_bytes, _PART_BYTES):
                    assert self._content is not None, "a file with a size has content"
                    _write(scratch.fileno(), offset, self._content.read(offset, min(_PART_BYTES, kept_bytes - offset)))
            except BaseException:
                scratch.close()
                raise
            self._scratch = scratch
        return self._scratch


Save = Callable[[SharedFile], None]
"""Stores the content and the attributes of a file under its path, and sets its `stored_identity`."""


class OpenFiles:
    """The open files of a folder, by path."""

    def __init__(self, save: Save) -> None:
        self._save = save
        self._files: dict[str, SharedFile] = {}
        self.lock = threading.RLock()
        """Held only for a moment."""

    def get(self, path: str) -> SharedFile | None:
        """The open file at a path."""
        return self._files.get(path)

    def entries(self) -> list[tuple[str, Entry]]:
        """Every file that was written, with its path."""
        with self.lock:
            return [(path, file.entry) for path, file in self._files.items() if file.is_written]

    def open(self, path: str, make: Callable[[], SharedFile], *, writes: bool) -> "OpenedFile":
        """Open the file at a path, which is made if no program has it open."""
        with self.lock:
            if (file := self._files.get(path)) is None:
                file = self._files[path] = make()
            file.users += 1
            file.writers += writes
            return OpenedFile(self, file, writes=writes)

    def replace(self, path: str) -> None:
        """Part a file that no program writes from its path, because another machine has replaced it."""
        with self.lock:
            if (file := self._files.pop(path, None)) is not None:
                file.path = None

    def detach(self, path: str) -> SharedFile | None:
        """Part a file from its path, because a program removes or replaces it. It is then never stored again.

        If it is being stored now, this waits, so that the caller finds what was stored.
        """
        with self.lock:
            file = self._files.pop(path, None)
        if file is not None:
            with file.lock:
                file.path = None
        return file

    def rename(self, source: str, target: str) -> SharedFile | None:
        """Rename an open file, over another one if there is one."""
        self.detach(target)
        with self.lock:
            if (file := self._files.pop(source, None)) is None:
                return None
            self._files[target] = file
        with file.lock:
            file.path = target
        return file

    def store(self, file: SharedFile, *, is_last: bool = False) -> None:
        """Store a file, if it has changed and still has its path.

        An empty one waits until its last writer has closed it: a shell closes a file once before a command writes
        to it.
        """
        with file.lock:
            is_due = (file.is_changed and bool(file.size_bytes or is_last)) or (
                file.has_new_attributes and not file.is_changed
            )
            if is_due and file.path is not None:
                with errors_as_numbers():
                    self._save(file)
                file.is_changed = file.has_new_attributes = False
                file.edit = Edit.APPENDED

    def change(self, file: SharedFile, changes: Changes) -> None:
        """Change attributes. They are stored with content that is not stored yet, otherwise now."""
        with file.lock:
            file.change(changes)
            if not file.is_changed:
                self.store(file)

    def close(self, file: SharedFile, *, writes: bool) -> None:
        """One program has closed a file; after the last one, only what was stored is left."""
        try:
            # What a mapping wrote after the last close(2).
            self.store(file, is_last=file.writers == int(writes))
        finally:
            with self.lock:
                file.users -= 1
                file.writers -= writes
                is_unused = not file.users
                if is_unused:
                    # Not by `file.path`, which a program may be changing now.
                    self._files = {path: other for path, other in self._files.items() if other is not file}
            if is_unused:
                file.end()


class OpenedFile:
    """One program's view of an open file."""

    region_file: None = None

    def __init__(self, files: OpenFiles, file: SharedFile, *, writes: bool) -> None:
        self.file = file
        self._files = files
        self._writes = writes
        self._edit = Edit.REWRITTEN if file.is_changed and not file.size_bytes else Edit.MODIFIED
        """What this program's writes are, unless they append. A file that it found or made empty is all its own."""

    @property
    def entry(self) -> Entry:
        """What it is now."""
        return self.file.entry

    @property
    def stored_identity(self) -> int:
        """Its identity once it is closed."""
        return self.file.stored_identity

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes from an offset on, fewer at the end."""
        with errors_as_numbers():
            return self.file.read(offset, size_bytes)

    def write(self, offset: int, data: bytes, appends: bool) -> None:
        """Write all of the data."""
        with errors_as_numbers():
            self.file.write(offset, data, Edit.APPENDED if appends else self._edit)

    def set_size(self, size_bytes: int) -> None:
        """Make the file longer or shorter."""
        if not size_bytes:
            self._edit = Edit.REWRITTEN
        with errors_as_numbers():
            self.file.set_size(size_bytes, self._edit)

    def change(self, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""
        self._files.change(self.file, Changes(*changes))

    def store(self) -> None:
        """Store the content under the file's path. A reader leaves that to the programs that write."""
        if self._writes or not self.file.writers:
            self._files.store(self.file)

    def close(self) -> None:
        """End this view."""
        self._files.close(self.file, writes=self._writes)


def _closed(path: str | None) -> OSError:
    """The error for a file that its last program has just closed. The kernel then asks by path."""
    return OSError(errno.ESTALE, "the file is closed", path)


def _write(descriptor: int, offset: int, data: bytes) -> None:
    rest = memoryview(data)
    with full_disk_explained():
        while rest:
            written = os.pwrite(descriptor, rest, offset)
            rest, offset = rest[written:], offset + written
