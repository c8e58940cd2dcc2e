"""The names of objects, as a mounted folder sees them.

A name leads to a file, a symbolic link or a folder. A folder also exists as long as a name begins with it, and hides an
object of its own name that no mounted folder has made.

What was listed answers questions for a moment, so `ls -l` asks once and not for each name. What if this machine changes
a name before an answer comes? `changed_since` tells, and the caller asks again.
"""

import errno
import stat
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from weft.api.names import NameInfo
from weft.client.cluster import Cluster
from weft.frontends.mount.errors_and_attributes import FOLDER_IDENTITY, Entry, entry_of, errors_as_numbers, identity_of
from weft.model.errors import InvalidField
from weft.model.object_name import NAME_BYTES_MAX, FileAttributes, parse_object_name

LISTED_S: Final = 1.0
"""How long a listing answers for the names in it. The kernel keeps what it heard for as long."""
_ANSWERS_MIN: Final = 32
"""A listing that has answered so many questions is worth another one when it is old."""
_REMEMBERED_S: Final = 60.0
"""How long a change of this machine is remembered: longer than any request takes."""
_FOLDER_MODE: Final = stat.S_IFDIR | 0o755
_FILE_MODE: Final = stat.S_IFREG | 0o644
_KINDS: Final = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO, stat.S_IFSOCK)


class Found(NamedTuple):
    """What a path leads to. `info` is None for a folder that has no name of its own."""

    info: NameInfo | None

    @property
    def is_folder(self) -> bool:
        """Whether it is a folder."""
        return self.info is None or stat.S_ISDIR(_mode(self.info))

    @property
    def identity(self) -> int:
        """Tells the content from others."""
        if self.info is None or self.is_folder:
            return FOLDER_IDENTITY
        target = None if self.info.attributes is None else self.info.attributes.link_target
        return identity_of(self.info.hash, target, stat.S_IFMT(_mode(self.info)))

    @property
    def entry(self) -> Entry:
        """What the kernel is told."""
        if self.info is None:
            return Entry(_FOLDER_MODE)
        size_bytes = 0 if self.is_folder else self.info.size or 0
        return entry_of(attributes_of(self), size_bytes, _named_ns(self.info), self.identity)


@dataclass
class _Listing:
    listed_s: float
    inside: dict[str, Found]
    answers: int = 0
    """How many questions it has answered."""

    @property
    def is_new(self) -> bool:
        return time.monotonic() - self.listed_s < LISTED_S


class Names:
    """The names under `under`. Paths are relative to it; several threads may call it."""

    def __init__(self, cluster: Cluster, under: str = "") -> None:
        self._cluster = cluster
        self._under = under
        self._listings: dict[str, _Listing] = {}
        self._changed: dict[str, float] = {}
        self._lock = threading.Lock()

    def name(self, path: str) -> str:
        """The name that belongs to a path. Raises OSError for a path that no name can have."""
        name = f"{self._under}/{path}".strip("/")
        _check_length(name)
        with errors_as_numbers():
            return parse_object_name(name)

    def find(self, path: str, *, is_new: bool = False) -> Found | None:
        """What a path leads to. With `is_new`, the coordinator is asked in any case."""
        folder, _, step = path.rpartition("/")
        with self._lock:
            listing = None if is_new else self._listings.get(folder)
            if listing is not None and listing.is_new and step in listing.inside:
                listing.answers += 1
                return listing.inside[step]
        if listing is not None and not listing.is_new and listing.answers >= _ANSWERS_MIN:
            # `ls -l` is still asking for one name after the other.
            inside = self.list(folder)
            if step in inside:
                return inside[step]
        name = f"{self._under}/{path}".strip("/")
        _check_length(name)
        try:
            with errors_as_numbers():
                names = self._cluster.ask(self._cluster.coordinator.names(name, limit=2, itself=True)).names
        except OSError as error:
            # A name that no object can have is as good as one that none has.
            if isinstance(error.__cause__, InvalidField):
                return None
            raise
        own = names[0] if names and names[0].name == name and names[0].size is not None else None
        has_more = any(one.name != name for one in names)
        if own is None:
            return Found(None) if has_more else None
        return Found(None) if own.attributes is None and has_more else Found(own)

    def list(self, folder: str) -> dict[str, Found]:
        """What is in a folder."""
        began_s = time.monotonic()
        inside: dict[str, Found] = {}
        with errors_as_numbers():
            for step, info in self._steps(f"{self._under}/{folder}".strip("/")):
                if info is not None and info.size is not None:
                    inside.setdefault(step, Found(info))
                elif info is None and not (step in inside and inside[step].is_folder):
                    inside[step] = Found(None)
        with self._lock:
            self._listings = {
                path: listing for path, listing in self._listings.items() if began_s - listing.listed_s < 2 * LISTED_S
            }
            if not any(changed_s >= began_s for changed_s in self._changed.values()):
                self._listings[folder] = _Listing(time.monotonic(), inside)
        return inside

    def below(self, folder: str) -> Sequence[str]:
        """The paths of all names below a folder."""
        above, after = f"{self._under}/{folder}".strip("/"), ""
        paths: list[str] = []
        with errors_as_numbers():
            while True:
                page = self._cluster.ask(self._cluster.coordinator.names(above, after=after))
                paths += [f"{folder}/{named.name[len(above) + 1 :]}" for named in page.names]
                if page.next is None:
                    return paths
                after = page.next

    def note_change(self, path: str) -> None:
        """This machine has changed what a path leads to."""
        now_s = time.monotonic()
        with self._lock:
            if path not in self._changed and len(self._changed) % 1000 == 0:
                self._changed = {
                    other: changed_s for other, changed_s in self._changed.items() if now_s - changed_s < _REMEMBERED_S
                }
            self._changed[path] = now_s
            folder, _, step = path.rpartition("/")
            if (listing := self._listings.get(folder)) is not None:
                listing.inside.pop(step, None)

    def changed_since(self, path: str, began_s: float) -> bool:
        """Whether this machine has changed a path since a time of the monotonic clock."""
        with self._lock:
            return self._changed.get(path, float("-inf")) >= began_s

    def _steps(self, folder: str) -> Iterator[tuple[str, NameInfo | None]]:
        """The next steps of all names below a folder, with None for a folder."""
        above, after = f"{folder}/" if folder else "", ""
        while True:
            page = self._cluster.ask(self._cluster.coordinator.names(folder, after=after, shallow=True))
            for named in page.names:
                step, slash, _ = named.name[len(above) :].partition("/")
                yield step, None if slash else named
            if page.next is None:
                return
            after = page.next


def attributes_of(found: Found) -> FileAttributes:
    """The attributes that are stored with a name, or those of a name that no mounted folder gave."""
    if found.info is None:
        return FileAttributes(mode=_FOLDER_MODE, modified_ns=0)
    if found.info.attributes is None:
        return FileAttributes(mode=_FILE_MODE, modified_ns=_named_ns(found.info))
    return msgspec.structs.replace(found.info.attributes, mode=_mode(found.info))


def _check_length(name: str) -> None:
    if len(name.encode()) > NAME_BYTES_MAX:
        raise OSError(errno.ENAMETOOLONG, f"names of objects have at most {NAME_BYTES_MAX} bytes", name)


def _named_ns(info: NameInfo) -> int:
    return round(datetime.fromisoformat(info.named_at).timestamp() * 1000) * 1_000_000


def _mode(info: NameInfo) -> int:
    """The mode of a file. Its type is one that this version knows."""
    if info.attributes is None:
        return _FILE_MODE
    kind = stat.S_IFMT(info.attributes.mode)
    return stat.S_IMODE(info.attributes.mode) | (kind if kind in _KINDS else stat.S_IFREG)
