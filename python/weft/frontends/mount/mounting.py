"""Mounts a cluster's regions and objects on a folder.

with mount(cluster, "/mnt/weft"):                   # /mnt/weft/regions/…, /mnt/weft/objects/…
    ...
"""

import errno
import os
import stat
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from weft.client.cluster import Cluster
from weft.client.datasets.dataset import Dataset
from weft.client.datasets.local_source import LocalSource
from weft.client.datasets.metadata import KERNEL_PART
from weft.client.regions.array_link import RegionKey
from weft.dataplane import Mount
from weft.frontends.mount.errors_and_attributes import Entry, OpenFile, OpenRegion, no_such_file
from weft.frontends.mount.names import Names
from weft.frontends.mount.objects import ObjectsFolder
from weft.frontends.mount.regions import RegionsFolder
from weft.frontends.mount.source_folder import SourceFolder
from weft.model.errors import BadArgument
from weft.model.escaping import quote_word
from weft.model.url_redaction import redact

_TOP_MODE: Final = stat.S_IFDIR | 0o555
_IMMUTABLE_KNOWN_S: Final = 86_400.0
_THREADS: Final = 32
"""Threads that answer the kernel. Those that wait for a coordinator that is away must leave some for the others."""


class Folder(Protocol):
    """What `ObjectsFolder` and `RegionsFolder` share."""

    def entry(self, path: str) -> Entry:
        """The file, folder or link at a path."""

    def list(self, folder: str) -> list[tuple[str, Entry]]:
        """What is in a folder."""

    def open(self, path: str, writes: bool, truncates: bool) -> OpenFile | OpenRegion:
        """Open a file that exists."""

    def create(self, path: str, mode: int, user: int, group: int, is_new: bool) -> OpenFile:
        """Create a file and open it."""

    def change(self, path: str, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""

    def remove(self, path: str) -> None:
        """Remove a file or link."""

    def rename(self, source: str, target: str, keeps_existing: bool) -> None:
        """Rename a file or folder."""

    def make_node(self, path: str, mode: int, user: int, group: int) -> None:
        """Make an empty folder, a named pipe or a socket."""

    def remove_folder(self, path: str) -> None:
        """Remove an empty folder."""

    def make_link(self, path: str, target: str, user: int, group: int) -> None:
        """Make a symbolic link."""

    def read_link(self, path: str) -> str:
        """Where a symbolic link leads."""

    def space(self) -> tuple[int, int]:
        """The space in bytes, and the free part."""


class ClusterFolder:
    """The mounted folder: `regions/` and `objects/`, or one of them alone. The native core calls its methods."""

    def __init__(self, folders: Mapping[str, Folder]) -> None:
        self._folders = folders
        self._mounted_ns = time.time_ns()

    def entry(self, path: str) -> Entry:
        """The file, folder or link at a path."""
        if not path and "" not in self._folders:
            return Entry(_TOP_MODE, 0, self._mounted_ns, self._mounted_ns, self._mounted_ns)
        folder, rest = self._find(path)
        return folder.entry(rest)

    def list(self, path: str) -> list[tuple[str, Entry]]:
        """What is in a folder."""
        if not path and "" not in self._folders:
            return [(name, Entry(_TOP_MODE)) for name in self._folders]
        folder, rest = self._find(path)
        return folder.list(rest)

    def open(self, path: str, writes: bool, truncates: bool) -> OpenFile | OpenRegion:
        """Open a file that exists."""
        folder, rest = self._find(path)
        return folder.open(rest, writes, truncates)

    def create(self, path: str, mode: int, user: int, group: int, is_new: bool) -> OpenFile:
        """Create a file and open it."""
        folder, rest = self._find_for_change(path)
        return folder.create(rest, mode, user, group, is_new)

    def change(self, path: str, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""
        folder, rest = self._find_for_change(path)
        folder.change(rest, changes)

    def remove(self, path: str) -> None:
        """Remove a file or link."""
        folder, rest = self._find(path)
        folder.remove(rest)

    def rename(self, source: str, target: str, keeps_existing: bool) -> None:
        """Rename a file or folder. Between regions and objects `mv` copies."""
        (folder, old), (other, new) = self._find_for_change(source), self._find_for_change(target)
        if folder is not other:
            raise OSError(errno.EXDEV, "cannot move between regions and objects", source)
        if not (old and new):
            raise OSError(errno.EBUSY, "this folder belongs to the mount", source)
        folder.rename(old, new, keeps_existing)

    def make_node(self, path: str, mode: int, user: int, group: int) -> None:
        """Make an empty folder, a named pipe or a socket."""
        folder, rest = self._find_for_change(path)
        folder.make_node(rest, mode, user, group)

    def remove_folder(self, path: str) -> None:
        """Remove an empty folder."""
        folder, rest = self._find(path)
        if not rest:
            raise OSError(errno.EBUSY, "this folder belongs to the mount", path)
        folder.remove_folder(rest)

    def make_link(self, path: str, target: str, user: int, group: int) -> None:
        """Make a symbolic link."""
        folder, rest = self._find_for_change(path)
        folder.make_link(rest, target, user, group)

    def read_link(self, path: str) -> str:
        """Where a symbolic link leads."""
        folder, rest = self._find(path)
        return folder.read_link(rest)

    def space(self, path: str) -> tuple[int, int]:
        """The space in bytes, and the free part. `df` asks for the top, and means files."""
        folder, _ = self._find(path) if path else (next(iter(self._folders.values())), "")
        return folder.space()

    def _find_for_change(self, path: str) -> tuple[Folder, str]:
        """Find the folder for something new. Nothing is made beside `regions/` and `objects/`."""
        try:
            return self._find(path)
        except FileNotFoundError:
            raise PermissionError(errno.EPERM, f"files must be created in {' or '.join(self._folders)}", path) from None

    def _find(self, path: str) -> tuple[Folder, str]:
        """The folder that is responsible for a path, and the rest of the path."""
        if (whole := self._folders.get("")) is not None:
            return whole, path
        first, _, rest = path.partition("/")
        if first not in self._folders:
            raise no_such_file(path)
        return self._folders[first], rest


@contextmanager
def mount(
    cluster: Cluster, folder: str | os.PathLike[str], name: str | None = None, *, allow_other: bool = False
) -> Iterator[Mount]:
    """Show regions and objects as files in `folder` until the block ends.

    With a `name`, only the region of that name, or the objects whose names begin with that folder. Only the user of
    this process may use the files, unless `allow_other`. Every user can then add files to the folder of objects, and
    permissions count as on any disk. Raises BadArgument for a folder that cannot be mounted on, and NoPrivilege.

    This process itself must not map an object's file into its memory: its threads answer the kernel, and would wait for
    each other.
    """
    target = _free_folder(Path(folder))
    shown = ClusterFolder(_shown(cluster, name, is_shared=allow_other))
    mounted = Mount(target, shown, allow_other=allow_other, threads=_THREADS)
    try:
        yield mounted
    finally:
        mounted.unmount()


@contextmanager
def mount_source(
    dataset: Dataset, root: str, folder: str | os.PathLike[str], *, allow_other: bool = False
) -> Iterator[Mount]:
    """Show a folder of a dataset, read-only, until the block ends. Raises as `mount` does, and the source's errors."""
    target = _free_folder(Path(folder))
    if not stat.S_ISDIR((top := dataset.source.stat(root, prefers_folder=True)).mode):
        raise BadArgument(f"{redact(root)} is not a folder; mount the folder that contains it")
    # The mount would wait for itself.
    if isinstance(dataset.source, LocalSource) and (
        target.resolve().is_relative_to(root) or Path(root).is_relative_to(target.resolve())
    ):
        raise BadArgument(f"{folder} and the source contain each other; choose a folder elsewhere")
    mirror = (_IMMUTABLE_KNOWN_S, False) if dataset.is_immutable else (KERNEL_PART * dataset.ttl_s, True)
    shown = SourceFolder(dataset, root, top, target.resolve(), is_shared=allow_other)
    mounted = Mount(target, shown, allow_other=allow_other, threads=_THREADS, mirror=mirror)
    try:
        yield mounted
    finally:
        mounted.unmount()


def _shown(cluster: Cluster, name: str | None, *, is_shared: bool) -> Mapping[str, Folder]:
    if name is None:
        return {"objects": ObjectsFolder(cluster, is_shared=is_shared), "regions": RegionsFolder(cluster)}
    if any(RegionKey.of(region.info).name == name for region in cluster.regions()):
        return {"": RegionsFolder(cluster, name)}
    if (found := Names(cluster).find(name)) is None or not found.is_folder:
        raise BadArgument(f"there is neither a region {name!r} nor an object whose name begins with {name + '/'!r}")
    return {"": ObjectsFolder(cluster, name, is_shared=is_shared)}


def _free_folder(folder: Path) -> Path:
    """The folder, freed from the mount of a process that was killed."""
    try:
        folder.stat()
    except FileNotFoundError:
        pass
    except OSError as error:
        if error.errno != errno.ENOTCONN:
            raise BadArgument(f"{folder} cannot be mounted on: {error.strerror}") from error
        command = ["umount", "--lazy"] if os.geteuid() == 0 else ["fusermount3", "-u", "-z"]
        with suppress(OSError, subprocess.SubprocessError):
            subprocess.run([*command, str(folder)], check=True, capture_output=True, timeout=10)  # noqa: S603 - no shell
    if not folder.is_dir():
        raise BadArgument(f"{folder} is not a folder; `mkdir {quote_word(folder)}` makes it")
    return folder
