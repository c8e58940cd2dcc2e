"""A read-only mount of a dataset's source. The native core calls these methods; each character of a name is a byte.

The kernel has one page cache for all who have a file open. So they share one `FileVersion`, and a version that appears
meanwhile gets a new identity, which makes it another file to the kernel.

The kernel pads a file's last page with zeros, and a later change of size would expose them to concurrent readers. So an
open file never shrinks, and grows at most once, before its last page is read.
"""

import errno
import itertools
import os
import stat
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Final

from weft.client.datasets.dataset import Dataset
from weft.client.datasets.file_version import FileVersion
from weft.client.datasets.source import Info, warn_once
from weft.frontends.mount.errors_and_attributes import FOLDER_IDENTITY, Entry
from weft.frontends.mount.source_links import SourceLinks
from weft.model.url_redaction import redact

_RETRY_S: Final = 0.5
"""The kernel repeats an `open` only once if the identity has changed. So a new identity lasts at least this long."""
_TYPES_MAX: Final = 16
"""Lower identities are the types of files that have not changed while they were open."""


@dataclass
class _Shared:
    version: FileVersion
    info: Info
    """What the kernel is told."""
    identity: int
    checked_s: float
    users: int = 0
    is_size_final: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)

    def is_version(self, info: Info) -> bool:
        return self.version.info.version == info.version and not self.version.has_changed

    def size_after_read(self, *, has_reached_end: bool) -> int:
        """The size for the kernel, which follows the source while it still may."""
        with self.lock:
            if not self.is_size_final and (now := self.version.info).size > self.info.size:
                self.info, self.is_size_final = now, True
            self.is_size_final |= has_reached_end
            return self.info.size


class SourceFolder:
    """The folder `root` of a dataset, whose attributes are `top`. Several threads may call it."""

    def __init__(self, dataset: Dataset, root: str, top: Info, mount_point: Path, *, is_shared: bool = False) -> None:
        self._dataset, self._root, self._top = dataset, root, top
        self._links = SourceLinks(dataset, root, mount_point, is_shared=is_shared)
        self._lock = threading.Condition()
        self._open: dict[str, _Shared] = {}
        self._identities: dict[str, tuple[int, float]] = {}
        """For each file that changed while it was open: its identity, and until when that must last."""
        self._new_identities = itertools.count(_TYPES_MAX)

    def entry(self, path: str) -> Entry:
        """The file, folder or link at a path."""
        if not path:
            return _entry(self._top, FOLDER_IDENTITY)
        with _errors_as_numbers(path):
            info = self._shown(path)
        with self._lock:
            if (shared := self._open.get(path)) is not None and (shared.is_version(info) or self._retire(path)):
                return _entry(shared.info, shared.identity)
            return _entry(info, self._identity(path, info))

    def list(self, folder: str) -> list[tuple[str, Entry]]:
        """The names in a folder. The kernel takes only the types from it."""
        with _errors_as_numbers(folder):
            listing = self._dataset.metadata.listing(path := self._path(folder))
            modes = {
                name: self._links.shown(self._dataset.source.join(path, name), info).mode for name, info in listing
            }
        if not listing.is_complete:
            warn_once(f"{redact(path)} has objects that a mount cannot show; read them with weftcache::")
        return [(os.fsencode(name).decode("latin-1"), _of_type(stat.S_IFMT(mode))) for name, mode in modes.items()]

    def read_link(self, path: str) -> str:
        """Where a symbolic link leads."""
        with _errors_as_numbers(path):
            target = self._shown(path).target
        if not target:  # The kernel then looks the name up again.
            raise OSError(errno.ESTALE, "the link was replaced")
        return target.decode("latin-1")

    def space(self, _path: str) -> tuple[int, int]:
        """Nothing can be written."""
        return 0, 0

    def open(self, path: str, _writes: bool, _truncates: bool) -> "_OpenFile":
        """Open the current version of a file."""
        began_s = time.monotonic()
        # This ends, because only calls that began earlier can put an outdated version in the way.
        while True:
            checked_s = time.monotonic()
            with _errors_as_numbers(path):
                version = self._dataset.open(self._path(path))
            if not self._dataset.is_immutable:
                self._dataset.metadata.note(self._path(path), version.info, checked_s, prefers_folder=True)
            shared = self._share(path, version, began_s, checked_s)
            if shared is None or shared.version is not version:
                version.close()
            if shared is not None:
                return _OpenFile(self, path, shared)

    def release(self, path: str, shared: _Shared) -> None:
        """A program has closed a file."""
        with self._lock:
            shared.users -= 1
            if shared.users:
                return
            if self._open.get(path) is shared:
                del self._open[path]
                self._lock.notify_all()
        shared.version.close()

    def _share(self, path: str, version: FileVersion, began_s: float, checked_s: float) -> _Shared | None:
        """A version that was current at or after `began_s`. None after waiting for an older one to be closed."""
        with self._lock:
            shared = self._open.get(path)
            if shared is None or not (shared.is_version(version.info) or shared.checked_s >= began_s):
                if shared is not None and (wait_s := self._retire(path)):
                    self._lock.wait_for(lambda: self._open.get(path) is not shared, wait_s)
                    return None
                shared = self._open[path] = _Shared(
                    version, version.info, self._identity(path, version.info), checked_s
                )
            shared.users += 1
            return shared

    def _retire(self, path: str) -> float:
        """Detach the open version from its path and return 0, or return the seconds until that is allowed."""
        if (wait_s := self._identities.get(path, (0, 0.0))[1] - time.monotonic()) > 0:
            return wait_s
        del self._open[path]
        self._identities[path] = next(self._new_identities), time.monotonic() + _RETRY_S
        return 0

    def _shown(self, path: str) -> Info:
        path = self._path(path)
        return self._links.shown(path, self._dataset.metadata.entry(path, prefers_folder=True))

    def _identity(self, path: str, info: Info) -> int:
        if stat.S_ISDIR(info.mode):
            return FOLDER_IDENTITY
        kind = stat.S_IFMT(info.mode) >> 12
        return self._identities.get(path, (kind, 0.0))[0] if stat.S_ISREG(info.mode) else kind

    def _path(self, path: str) -> str:
        return self._dataset.source.join(self._root, os.fsdecode(path.encode("latin-1"))) if path else self._root


class _OpenFile:
    region_file = None

    def __init__(self, folder: SourceFolder, path: str, shared: _Shared) -> None:
        self._folder, self._path, self._shared = folder, path, shared
        self._reader = folder._dataset.reader(shared.version)  # noqa: SLF001
        self.stored_identity = shared.identity

    @property
    def entry(self) -> Entry:
        return _entry(self._shared.info, self._shared.identity)

    def read(self, offset: int, size_bytes: int) -> bytes:
        with _errors_as_numbers(self._path):
            content = b"".join(self._reader.read(offset, size_bytes))
            end = self._shared.size_after_read(has_reached_end=len(content) < size_bytes)
            wanted = max(0, min(size_bytes, end - offset))
            if len(content) < wanted:  # Another thread may have just found that the file has grown.
                content = b"".join(self._reader.read(offset, wanted))
            if len(content) < wanted:
                raise OSError(errno.ESTALE, "the file was truncated while it was open; open it again")
            return content[:wanted]

    def store(self) -> None:
        pass

    def close(self) -> None:
        self._reader.close()
        self._folder.release(self._path, self._shared)


def _entry(info: Info, identity: int) -> Entry:
    """Everything belongs to this user, whose permission the source checks. Others get what all may do at the source."""
    own, others = 0o500 if stat.S_ISDIR(info.mode) or info.mode & 0o111 else 0o400, info.mode & 0o005
    mode = stat.S_IFMT(info.mode) | (0o777 if stat.S_ISLNK(info.mode) else own | others << 3 | others)
    return Entry(mode, info.size, info.modified_ns, info.modified_ns, info.modified_ns, None, None, identity)


_of_type = cache(Entry)


@contextmanager
def _errors_as_numbers(path: str) -> Iterator[None]:
    """fsspec's errors have no numbers. The program sees only a number, so an unusual cause goes to standard error."""
    try:
        yield
    except Exception as error:
        known = (
            errno.ENOENT
            if isinstance(error, FileNotFoundError)
            else errno.EACCES
            if isinstance(error, PermissionError)
            else None
        )
        number = getattr(error, "errno", None) or known or errno.EIO
        if known is None:
            print(f"weft: {path}: {redact(error)}", file=sys.stderr, flush=True)  # noqa: T201
        raise OSError(number if isinstance(number, int) and number > 0 else errno.EIO, redact(error)) from None
