"""Names local paths for the whole cluster: the file system's identity, followed by the path within it."""

import os
import re
import secrets
import select
import threading
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Final, NamedTuple

from weft.client.datasets.source import digest, machine_id
from weft.client.datasets.statx import unique_mount_id
from weft.runtime import forked_children
from weft.runtime.mountinfo import parse_mountinfo

_MOUNTINFO: Final = Path("/proc/self/mountinfo")
_CLUSTER_TYPES: Final = frozenset({"afs", "beegfs", "gpfs", "panfs", "wekafs"})
"""File systems that name no server, and are the same wherever they have the same name."""
_NAMES_SERVER: Final = re.compile(r"//|[^/]+:")
_NAMES_THIS_HOST: Final = re.compile(r"(//|[^/:]*@)?(localhost|127\.[\d.]+|\[::1\])[:/]")
_DEPENDS_ON_USER: Final = re.compile(r"fuse\.rclone |fuse\.sshfs [^@:\[]+:(?!/)")
"""A remote from the user's configuration, or a path in the home folder of an unnamed user."""
_SELECTS_CONTENT: Final = re.compile(r"\b(?:mds_namespace|snapshot)=[^,]*")
"""Options of CephFS and SMB."""


class Location(NamedTuple):
    """A path's name in the cluster, and the type of its file system."""

    name: bytes
    kind: str


@dataclass
class _Mount:
    device: str
    root: str
    point: str
    kind: str
    server: str
    options: str

    @cached_property
    def name(self) -> bytes:
        """A file system that does not say where it is stored counts as this machine's."""
        is_shared = self.kind in _CLUSTER_TYPES or (
            _NAMES_SERVER.match(self.server)
            and not _NAMES_THIS_HOST.match(self.server)
            and not _DEPENDS_ON_USER.match(f"{self.kind} {self.server}")
        )
        which = _SELECTS_CONTENT.findall(self.options) if is_shared else (machine_id(), self._instance())
        return digest(self.kind, self.server, which) + os.fsencode(self.root.rstrip("/"))

    def _instance(self) -> object:
        """Distinguishes it from earlier file systems with the same device number."""
        # The kernel creates these folders anew for each file system, and they are the same in every container.
        block = Path("/sys/dev/block", self.device)
        of_disk = [Path("/sys/fs", self.kind, block.resolve().name), block / "loop"]
        for folder in [Path("/sys/class/bdi", self.device)] if self.device.startswith("0:") else of_disk:
            with suppress(OSError):
                return self.device, folder.stat().st_ino
        return unique_mount_id(self.point) or secrets.token_bytes()


class MountTable:
    """This process's mounts, read again whenever they change. Thread-safe and fork-safe."""

    def __init__(self) -> None:
        self._watch()
        self._read()
        forked_children.remember(self)

    def inherit(self) -> None:
        """A forked child needs its own descriptor, because each reports a change only once."""
        os.close(self._descriptor)
        self._watch()
        if _MOUNTINFO.read_bytes() != self._text:
            self._read()

    def locate(self, path: str) -> Location:
        """Where an absolute path is. Links are not followed, since that would ask a file server."""
        mount = self._mount_of(path)
        if mount.kind == "autofs" and os.access(f"{path}/.", os.F_OK):  # That has mounted it.
            mount = self._mount_of(path)
        return Location(mount.name + os.fsencode(path.removeprefix(mount.point.rstrip("/")).rstrip("/")), mount.kind)

    def _mount_of(self, path: str) -> _Mount:
        with self._lock:
            if self._changes.poll(0):
                self._read()
            while (mount := self._mounts.get(path)) is None:
                path = path.rpartition("/")[0] or "/"
            return mount

    def _watch(self) -> None:
        self._lock, self._changes = threading.Lock(), select.poll()
        self._descriptor = os.open(_MOUNTINFO, os.O_RDONLY)
        self._changes.register(self._descriptor, select.POLLPRI)

    def _read(self) -> None:
        self._text = _MOUNTINFO.read_bytes()
        # After a chroot, the root may be no mount point.
        root = _Mount("0:0", secrets.token_hex(), "/", "", "", "")
        self._mounts = {"/": root} | {mount.point: _Mount(*mount) for mount in parse_mountinfo(self._text)}


mount_table: Final = cache(MountTable)
"""The one table of this process."""
