"""Regions as files.

A sealed region can be read by any number of programs and machines. One that is not sealed is attached as long as a
program has its file open, and only this machine can use it then. Its size is fixed. A file that is copied into the
folder becomes a sealed region when it is closed, and takes the place of a sealed one of the same name.

Regions keep neither times nor permissions of files: they are memory.
"""

import errno
import os
import stat
import threading
import time
import warnings
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from datetime import datetime
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from weft.api.client.own_actor import own_user
from weft.api.regions import RegionInfo
from weft.client.cluster import Cluster
from weft.client.regions.array_link import RegionKey
from weft.client.regions.attachment import Attachment
from weft.client.regions.region import Region
from weft.client.regions.temporary_regions import with_space
from weft.dataplane import RegionFile
from weft.frontends.mount.errors_and_attributes import (
    Changes,
    Entry,
    OpenFile,
    OpenRegion,
    created_attributes,
    errors_as_numbers,
    identity_of,
    no_such_file,
)
from weft.frontends.mount.open_files import OpenFiles, SharedFile
from weft.model.actor import user_of
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.errors import BadArgument, CapacityExceeded, QuotaExceeded, RegionInUse, RegionNotFound
from weft.model.region import DEFAULT_REPLICAS, Replicas
from weft.model.sizes import format_size, format_sizes
from weft.model.stripes import REGION_LENDERS_MAX, STRIPE_BYTES, stripe_shares, stripes_for

_PART_BYTES: Final = 8 << 20
_COPIED_LOCAL_BYTES: Final = 4 * _PART_BYTES
"""How much of a region is here while a file is copied into it."""
_RELEASED_S: Final = 5.0
"""How long removing or overwriting a region waits for programs that have just closed it."""
_LISTED_S: Final = 1.0
"""How long a list answers for the regions in it. The kernel keeps what it heard for as long."""
_FOLDER: Final = stat.S_IFDIR | 0o755


class RegionsFolder:
    """The regions of a cluster, or the single one that is called `only`. Several threads may call it."""

    def __init__(self, cluster: Cluster, only: str | None = None) -> None:
        self._cluster = cluster
        self._only = only
        self._lock = threading.RLock()
        self._released = threading.Condition(self._lock)
        self._attached: dict[str, _AttachedRegion] = {}
        self._files = OpenFiles(self._make_region)
        self._made: set[str] = set()
        """The regions that were made of files which are still open."""
        self._listed: tuple[float, dict[str, Entry]] = (0.0, {})

    def entry(self, path: str) -> Entry:
        """The region at a path, or a folder that names of regions begin with."""
        if (file := self._files.get(path)) is not None:
            return file.entry
        listed_s, listed = self._listed
        if path in listed and time.monotonic() - listed_s < _LISTED_S:
            return listed[path]
        listed = self._all()
        if path in listed:
            return listed[path]
        if not path or any(name.startswith(f"{path}/") for name in listed):
            return Entry(_FOLDER)
        raise no_such_file(path)

    def list(self, folder: str) -> list[tuple[str, Entry]]:
        """What is in a folder."""
        above = f"{folder}/" if folder else ""
        inside: dict[str, Entry] = {}
        for name, entry in self._all().items():
            if name.startswith(above):
                step, slash, _ = name[len(above) :].partition("/")
                inside[step] = Entry(_FOLDER) if slash else entry
        return sorted(inside.items())

    def open(self, path: str, writes: bool, truncates: bool) -> OpenFile | OpenRegion:
        """Open a region, or a file that becomes one."""
        with self._files.lock:
            if (file := self._files.get(path)) is not None:
                return self._files.open(path, lambda: file, writes=writes)
        with self._lock:
            if writes and path in self._attached and self._attached[path].mode == "read":
                self._await_release(path)
            if (attached := self._attached.get(path)) is None:
                with errors_as_numbers():
                    region = self._cluster.region(path)
                    if writes and region.sealed:
                        return self._replace(region, truncates=truncates)
                    attached = self._attached[path] = _AttachedRegion(region)
                if self._listed[1].get(path, attached.entry) != attached.entry:
                    self._forget_list()  # The kernel looks the name up again, once.
            if writes and attached.mode == "read":
                raise OSError(errno.EBUSY, "a program reads this sealed region", path)
            attached.users += 1
            return _OpenRegion(self, path, attached)

    def create(self, path: str, mode: int, user: int, group: int, is_new: bool) -> OpenFile:  # noqa: ARG002
        """Create a file that becomes a region."""
        attributes = created_attributes(mode, user, group)
        return self._files.open(path, lambda: SharedFile(path, attributes), writes=True)

    def change(self, path: str, changes: tuple[int | None, ...]) -> None:
        """Refuse other permissions and owners, which a region does not have. Times are those of its making."""
        entry, wanted = self.entry(path), Changes(*changes)
        own = {wanted.permissions: stat.S_IMODE(entry.mode), wanted.user: os.geteuid(), wanted.group: os.getegid()}
        if any(value not in (None, kept) for value, kept in own.items()):
            raise PermissionError(errno.EPERM, "regions have neither permissions nor owners", path)

    def remove(self, path: str) -> None:
        """Delete a region. Refused while a program uses it."""
        was_open = self._files.detach(path) is not None
        self._forget_list()
        if was_open and path not in self._made:
            return
        self._made.discard(path)
        with suppress(FileNotFoundError) if was_open else nullcontext():
            self._delete(path)

    def _await_release(self, path: str) -> None:
        with self._lock:
            # The kernel does not wait until a closed file is released here.
            self._released.wait_for(lambda: path not in self._attached, _RELEASED_S)

    def _delete(self, path: str) -> None:
        self._await_release(path)
        with errors_as_numbers():
            self._cluster.region(path).delete()
        self._forget_list()

    def rename(self, source: str, target: str, _keeps_existing: bool) -> None:
        """Rename a file that is still being written. Regions keep their names: `mv` then copies."""
        if self._files.rename(source, target) is None:
            raise OSError(errno.EXDEV, "regions cannot have hard links", source)

    def make_node(self, path: str, _mode: int, _user: int, _group: int) -> None:
        """Refuse: folders are created implicitly with their regions, and a region is memory."""
        raise PermissionError(errno.EPERM, "folders are created implicitly with their regions", path)

    def remove_folder(self, path: str) -> None:
        """Refuse: folders are removed implicitly with their regions."""
        raise OSError(errno.ENOTEMPTY, "folders are removed implicitly with their regions", path)

    def make_link(self, path: str, _target: str, _user: int, _group: int) -> None:
        """Refuse: a region is memory."""
        raise PermissionError(errno.EPERM, "links are not regions", path)

    def read_link(self, path: str) -> str:
        """Refuse: there are none."""
        raise OSError(errno.EINVAL, "not a symbolic link", path)

    def space(self) -> tuple[int, int]:
        """All lent memory in bytes, and the free part."""
        with errors_as_numbers():
            capacity = self._cluster.capacity()
        return capacity.lent_bytes, capacity.free_bytes

    def close_region(self, path: str, attached: "_AttachedRegion") -> None:
        """One program has closed the region; the last one ends the attachment."""
        with self._lock:
            attached.users -= 1
            if not attached.users and self._attached.get(path) is attached:
                del self._attached[path]
                with errors_as_numbers():
                    attached.end()
                self._released.notify_all()

    def _replace(self, region: Region, *, truncates: bool) -> OpenFile:
        """Open a new file that takes the place of a sealed region when it is stored."""
        if not truncates:
            raise OSError(
                errno.EROFS, "the region is sealed; `weft region unseal` allows writing in place", region.name
            )
        if region.info.attachments:
            raise RegionInUse(f"region {region.name!r} cannot be replaced while a program uses it")
        self._made.add(region.name)
        attributes = created_attributes(stat.S_IFREG | 0o644, os.geteuid(), os.getegid())
        identity = _entry(region.info).identity
        return self._files.open(
            region.name, lambda: SharedFile(region.name, attributes, identity=identity), writes=True
        )

    def _all(self) -> dict[str, Entry]:
        with errors_as_numbers():
            listed = self._cluster.capacity().regions
        known = {
            name: _entry(info)
            for info in listed
            if not info.temporary and self._only in (None, name := RegionKey.of(info).name)
        } | dict(self._files.entries())
        self._listed = time.monotonic(), known
        return known

    def _forget_list(self) -> None:
        self._listed = (0.0, {})

    def _make_region(self, file: SharedFile) -> None:
        """Make a sealed region from a file's content, in place of the one that was made of it before."""
        name, size_bytes = file.path, file.size_bytes
        assert name is not None, "a file without a path is not stored"
        if not size_bytes:
            raise BadArgument(f"region {name!r} would be empty, and a region has at least one byte")
        replaced = self._end_replaced(name, size_bytes) if name in self._made else None
        with Path(f"/proc/self/fd/{file.descriptor}").open("rb") as source:
            made = self._plan(name, size_bytes, replaced)
            try:
                with made.attach("exclusive", local=_COPIED_LOCAL_BYTES) as memory:
                    for offset in range(0, size_bytes, _PART_BYTES):
                        memory.write(offset, source.read(min(_PART_BYTES, size_bytes - offset)))
                made.seal()
            except BaseException:
                made.delete(force=True)
                raise
        self._made.add(name)
        file.stored_identity = _entry(made.info).identity
        self._forget_list()

    def _plan(self, name: str, size_bytes: int, replaced: RegionInfo | None) -> Region:
        """A new region. With more replicas than the one it has `replaced`, it could fail to fit when that is gone."""
        if replaced is None:
            return self._cluster.region(name, size=size_bytes)
        replicas: Replicas = "default" if replaced.has_default_replicas else replaced.replicas
        plan = partial(self._cluster.coordinator.find_or_plan_region, name, size_bytes, replicas=replicas)
        return Region(self._cluster, with_space(self._cluster, lambda: self._cluster.ask(plan())))

    def _end_replaced(self, name: str, size_bytes: int) -> RegionInfo | None:
        """Delete the region that a file replaces, if the new one will have space. Returns what it was."""
        replaced = None
        with suppress(RegionNotFound):
            before = self._cluster.region(name)
            replaced = before.info
            _check_lenders(replaced)
            replicas, free_bytes = _space_in_place_of(self._cluster, replaced)
            if size_bytes > free_bytes:
                wanted, free = format_sizes(size_bytes, free_bytes)
                times = f" with {replicas} replicas on separate lenders" if replicas > 1 else ""
                raise CapacityExceeded(
                    f"region {name!r} stays as it is: its new content needs {wanted}{times}, but only {free} would be "
                    "free; delete other data, or lend more memory",
                    wanted_bytes=size_bytes,
                    free_bytes=free_bytes,
                )
            self._check_quota(replaced, size_bytes, replicas)
            before.delete()
        self._made.discard(name)
        return replaced

    def _check_quota(self, before: RegionInfo, size_bytes: int, replicas: int) -> None:
        """Raise `QuotaExceeded` if a region of this size does not fit in place of another."""
        user = own_user()
        left_bytes = self._cluster.ask(self._cluster.coordinator.quotas()).left_bytes(user)
        freed_bytes = before.reserved_bytes if user_of(before.created_by) == user else 0
        added_bytes = stripes_for(size_bytes) * STRIPE_BYTES * replicas - freed_bytes * before.replicas
        if left_bytes is not None and added_bytes > left_bytes:
            raise QuotaExceeded(
                f"region {before.name!r} stays as it is: its new content exceeds the quota of {user} by "
                f"{format_size(added_bytes - left_bytes)}; delete other data, or raise the quota with `weft quota set`",
                user=user,
                wanted_bytes=size_bytes,
            )


class _AttachedRegion:
    """A region that programs have open, attached once for all of them."""

    def __init__(self, region: Region) -> None:
        self.users = 0
        self.mode = "read" if region.sealed else "exclusive"
        with _without_privilege_warning():
            self._attachment: Attachment = region.attach(
                "read" if region.sealed else "exclusive", local=LOCAL_BYTES_MIN
            )
        self.file: RegionFile = self._attachment.memory.file()
        self.entry = _entry(region.info)

    def end(self) -> None:
        """Detach it."""
        self._attachment.detach()


class _OpenRegion:
    """One program's view of a region. The native core reads and writes `region_file`."""

    def __init__(self, folder: RegionsFolder, path: str, attached: _AttachedRegion) -> None:
        self._folder = folder
        self._path = path
        self._attached = attached
        self.region_file = attached.file

    @property
    def entry(self) -> Entry:
        """What it is now."""
        return self._attached.entry

    @property
    def stored_identity(self) -> int:
        """Its identity once it is closed."""
        return self._attached.entry.identity

    def change(self, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""
        self._folder.change(self._path, changes)

    def close(self) -> None:
        """End this program's view."""
        self._folder.close_region(self._path, self._attached)


def _check_lenders(before: RegionInfo) -> None:
    """Raise `CapacityExceeded` if a region's lenders may not free it, or be too few. A default number adapts."""
    if before.silent or before.condition in ("unreachable", "unknown"):
        raise CapacityExceeded(
            f"region {before.name!r} stays as it is: not all of its lenders answer, so they cannot free its memory; "
            "wait until `weft status` shows them online, or delete it first"
        )
    if not before.has_default_replicas and before.replicas > 1 and before.condition == "degraded":
        raise CapacityExceeded(
            f"region {before.name!r} stays as it is: it has fewer than its {before.replicas} replicas, and so might "
            "its new content; wait for its repair, or delete it first"
        )


def _space_in_place_of(cluster: Cluster, before: RegionInfo) -> tuple[int, int]:
    """The replicas that a region gets in place of this one, and the bytes that it can have."""
    # The overview may omit nodes, but lists those in trouble first.
    rows = {row.id: row for row in cluster.ask(cluster.coordinator.overview()).nodes or ()}
    freed_bytes = Counter[str]()
    for band in before.layout.bands:
        for extent in band.extents:
            freed_bytes.update({replica.node_id: extent.size_bytes for replica in extent.replicas})
    machines: dict[tuple[str, str], list[int]] = {}
    for member in cluster.ask(cluster.coordinator.cluster()).members:
        row = rows.get(node_id := str(member.node_id))
        is_silent = row is not None and row.status not in ("online", "unknown")
        if member.status == "active" and member.incarnation is not None and member.lend_bytes and not is_silent:
            # A machine that others cannot reach has no space, but counts for the default number of replicas.
            free_bytes = 0 if member.trouble else min(member.free_bytes + freed_bytes[node_id], member.lend_bytes)
            machine = member.hostname, member.ip_address if row is None else row.address
            machines.setdefault(machine, []).append(free_bytes // STRIPE_BYTES)
    replicas = max(1, min(len(machines), DEFAULT_REPLICAS)) if before.has_default_replicas else before.replicas
    is_one_per_machine = before.has_default_replicas and replicas > 1
    spaces = map(max, machines.values()) if is_one_per_machine else chain.from_iterable(machines.values())
    chosen = sorted(spaces, reverse=True)[:REGION_LENDERS_MAX]
    return replicas, sum(stripe_shares(chosen, replicas)) * STRIPE_BYTES


@contextmanager
def _without_privilege_warning() -> Iterator[None]:
    """A file's content passes the attachment's memory by, so it does not matter who may touch missing pages."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)
        yield


def _entry(info: RegionInfo) -> Entry:
    made_ns = round(datetime.fromisoformat(info.created_at).timestamp() * 1000) * 1_000_000
    # A resized array is another file. Otherwise, the kernel would cut reads off at the size that it has cached.
    identity = identity_of(info.region_id, info.size_bytes)
    return Entry(stat.S_IFREG | 0o644, info.size_bytes, made_ns, made_ns, made_ns, identity=identity)
