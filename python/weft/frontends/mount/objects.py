"""Named objects as files.

A file becomes an object when a program closes it. Its times, permissions and owner are kept with its name. Folders that
`mkdir` made and symbolic links are names of the empty object.

What if two machines write one file at the same time? Each has its own copy until it closes it. Then appends are
added to the other's version, a change in place fails, and a file that was written from nothing replaces it. What if
another machine replaces a file that is open here? Programs that read it go on with the earlier content, and the path
leads to the new one.
"""

import errno
import stat
import threading
import time
from contextlib import nullcontext, suppress
from functools import partial
from io import BufferedReader, BytesIO
from typing import Final

from weft.api.names import NameInfo
from weft.client.cluster import Cluster
from weft.client.object_versions import NewVersions, remove_moved
from weft.client.objects.temporary_files import ScratchFile
from weft.frontends.mount.errors_and_attributes import (
    Changes,
    Entry,
    OpenFile,
    created_attributes,
    entry_of,
    errors_as_numbers,
    no_such_file,
)
from weft.frontends.mount.names import Found, Names, attributes_of
from weft.frontends.mount.open_files import Edit, OpenedFile, OpenFiles, SharedFile
from weft.frontends.mount.pins import Pins
from weft.model.errors import ObjectNotFound, ObjectReplaced
from weft.model.object import CHUNK_BYTES, REPLICA_COUNT, ObjectHash
from weft.model.object_name import OWN_FOLDER, FileAttributes

_EMPTY_OBJECT: Final = ObjectHash("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")


class ObjectsFolder:
    """The named objects under `under`. Paths are relative to it; several threads may call it.

    Every user may add files if it `is_shared`, as in `/tmp`.
    """

    def __init__(self, cluster: Cluster, under: str = "", *, is_shared: bool = False) -> None:
        self._cluster = cluster
        self._under = under
        self._names = Names(cluster, under)
        self._files = OpenFiles(self._save)
        self._pins = Pins(cluster)
        self._renaming = threading.Lock()
        mode = stat.S_IFDIR | (0o1777 if is_shared else 0o755)
        self._root = FileAttributes(mode=mode, modified_ns=time.time_ns())
        self._touched_ns: dict[str, int] = {}
        """When this mount last changed what is in a folder."""
        self._named_folders = {""}
        """Folders that are known to have a name of their own, and so stay when they are empty."""
        self._pins.end_abandoned()

    def entry(self, path: str) -> Entry:
        """The file, folder or link at a path."""
        if not path:
            return self._folder_entry("", entry_of(self._root))
        while True:
            file, found = self._look(path)
            if file is None:
                break
            try:
                return file.entry
            except OSError as error:
                # Its last program has just closed it, and its name says what was stored.
                if error.errno != errno.ESTALE:
                    raise
        if found is None or self._is_own(path):
            raise no_such_file(path)
        return self._folder_entry(path, found.entry) if found.is_folder else found.entry

    def list(self, folder: str) -> list[tuple[str, Entry]]:
        """What is in a folder."""
        inside = {step: found.entry for step, found in self._names.list(folder).items()}
        for path, entry in self._files.entries():
            above, _, step = path.rpartition("/")
            if above == folder:
                inside[step] = entry
        return sorted((step, entry) for step, entry in inside.items() if not self._is_own(f"{folder}/{step}"))

    def open(self, path: str, writes: bool, truncates: bool) -> OpenFile:
        """Open a file. Programs that have it open already share it."""
        while (opened := self._open(path, writes=writes)) is None:
            pass
        try:
            with errors_as_numbers():
                if not truncates:
                    opened.file.load()
        except BaseException as error:
            opened.close()
            if isinstance(error, FileNotFoundError):
                # The kernel looks the name up again.
                raise OSError(errno.ESTALE, "the file was replaced concurrently", path) from error
            raise
        return opened

    def create(self, path: str, mode: int, user: int, group: int, is_new: bool) -> OpenFile:
        """Create a file and open it. The kernel has just found that there is none."""
        self._check_name(path)
        if is_new and self._files.get(path) is not None:
            raise FileExistsError(errno.EEXIST, "the name is taken", path)
        attributes = created_attributes(mode, user, group)
        self._touch_parent(path)
        return self._files.open(path, lambda: _ObjectFile(path, attributes), writes=True)

    def change(self, path: str, changes: tuple[int | None, ...]) -> None:
        """Change attributes of a file or folder that no program has open."""
        change = Changes(*changes)
        if change.modified_ns is not None:
            self._touched_ns.pop(path, None)
        if not path:
            self._root = change.apply(self._root)
            return
        if (file := self._files.get(path)) is not None and file.is_written:
            # A program is just closing it, and it is stored with these attributes.
            self._files.change(file, change)
            return
        found = self._find(path)
        attributes = change.apply(attributes_of(found))
        if found.info is None:
            self._name_empty_object(path, attributes)
            return
        with errors_as_numbers():
            self._cluster.ask(
                self._cluster.coordinator.name_object(
                    self._names.name(path), found.info.hash, attributes=attributes, only_attributes=True
                )
            )
        self._names.note_change(path)

    def remove(self, path: str) -> None:
        """Remove a file or link. A program that has it open can go on with it."""
        opened = self._files.detach(path)
        found = self._names.find(path)
        if found is not None:
            self._keep_parent(path)
            self._unname(path, found)
        elif opened is None:
            raise no_such_file(path)
        self._touch_parent(path)

    def rename(self, source: str, target: str, keeps_existing: bool) -> None:
        """Rename a file or folder. No byte moves."""
        self._check_name(target)
        with self._renaming:
            if keeps_existing and self._look(target) != (None, None):
                raise FileExistsError(errno.EEXIST, "the name is taken", target)
            self._keep_parent(source)
            if not self.entry(source).is_folder:
                self._rename_one(source, target)
            else:
                if self._names.find(target) is not None and self.list(target):
                    raise OSError(errno.ENOTEMPTY, "the folder is not empty", target)
                opened = [path for path, _ in self._files.entries() if path.startswith(f"{source}/")]
                for path in dict.fromkeys([source, *self._names.below(source), *opened]):
                    self._rename_one(path, target + path[len(source) :])
            self._touch_parent(source)
            self._touch_parent(target)

    def make_node(self, path: str, mode: int, user: int, group: int) -> None:
        """Make an empty folder, a named pipe or a socket."""
        self._check_name(path)
        if self._names.find(path) is not None:
            raise FileExistsError(errno.EEXIST, "the name is taken", path)
        self._name_empty_object(path, created_attributes(mode, user, group))
        self._touch_parent(path)

    def remove_folder(self, path: str) -> None:
        """Remove an empty folder."""
        if self.list(path):
            raise OSError(errno.ENOTEMPTY, "the folder is not empty", path)
        self._keep_parent(path)
        self._unname(path, self._find(path))
        self._touched_ns.pop(path, None)
        self._named_folders.discard(path)
        self._touch_parent(path)

    def make_link(self, path: str, target: str, user: int, group: int) -> None:
        """Make a symbolic link."""
        self._check_name(path)
        if self._files.get(path) is not None or self._names.find(path) is not None:
            raise FileExistsError(errno.EEXIST, "the name is taken", path)
        self._name_empty_object(path, created_attributes(stat.S_IFLNK | 0o777, user, group, target))
        self._touch_parent(path)

    def read_link(self, path: str) -> str:
        """Where a symbolic link leads."""
        target = attributes_of(self._find(path)).link_target
        if target is None:
            raise OSError(errno.EINVAL, "not a symbolic link", path)
        return target

    def space(self) -> tuple[int, int]:
        """The space for files in bytes, each with its copies, and the free part."""
        with errors_as_numbers():
            stores = self._cluster.ask(self._cluster.coordinator.objects(limit=1))
        copies = max(1, min(REPLICA_COUNT, stores.stores))
        return (stores.free_bytes + stores.used_bytes) // copies, stores.free_bytes // copies

    def _open(self, path: str, *, writes: bool) -> OpenedFile | None:
        """Open what a path leads to; None if that has changed meanwhile."""
        began_s = time.monotonic()
        file, found = self._look(path, is_new=True)
        if file is None and found is None:
            raise no_such_file(path)
        with self._files.lock:
            now = self._files.get(path)
            if self._names.changed_since(path, began_s) or (file is not None and now is not file):
                return None
            if found is not None and now is not None and not now.is_written and now.stored_identity != found.identity:
                self._files.replace(path)
            return self._files.open(path, lambda: self._stored_file(path, found), writes=writes)

    def _look(self, path: str, *, is_new: bool = False) -> tuple[SharedFile | None, Found | None]:
        """The open file at a path, or else what the name leads to. Another machine may have replaced an open file."""
        while True:
            began_s = time.monotonic()
            file = self._files.get(path)
            if file is not None and file.is_written:
                return file, None
            found = self._names.find(path, is_new=is_new)
            if self._names.changed_since(path, began_s):
                continue
            is_same = file is not None and found is not None and found.identity == file.stored_identity
            return (file if is_same else None), found

    def _stored_file(self, path: str, found: Found | None) -> "_ObjectFile":
        assert found is not None, "a path without an open file leads to a name"
        if found.info is None or found.is_folder:
            raise OSError(errno.ESTALE, "the file was replaced by a folder", path)
        return _ObjectFile(path, attributes_of(found), _StoredContent(self._cluster, self._pins, found))

    def _save(self, file: SharedFile) -> None:
        assert isinstance(file, _ObjectFile), "this folder makes no others"
        assert file.path is not None, "a file without a path is not stored"
        path, before = file.path, file.stored
        name_object, name = self._cluster.coordinator.name_object, self._names.name(path)
        if not file.is_changed and before is not None and before.info is not None:
            naming = name_object(name, before.info.hash, attributes=file.attributes, only_attributes=True)
            # Another machine may have replaced the file. Its new content does not get these attributes.
            with suppress(ObjectNotFound):
                file.note_stored(Found(self._cluster.ask(naming)))
        else:
            file.store(NewVersions(self._cluster, name, file.attributes, with_replaced=not _is_empty(before)))
            self._delete_later(before, unless=file.stored)
        self._names.note_change(path)

    def _rename_one(self, source: str, target: str) -> None:
        # An open file must not be stored between the two steps, or it would be appended to what it replaces.
        with nullcontext() if (file := self._files.get(source)) is None else file.lock:
            self._rename_stored(source, target, self._files.rename(source, target))

    def _rename_stored(self, source: str, target: str, opened: SharedFile | None) -> None:
        def copy(version: NameInfo) -> None:
            name, attributes = self._names.name(target), attributes_of(Found(version))
            self._cluster.ask(
                self._cluster.coordinator.name_object(name, version.hash, attributes=attributes, with_replaced=True)
            )

        found = self._names.find(source, is_new=True)
        if found is not None and found.info is not None:
            before = self._names.find(target)
            with errors_as_numbers():
                copy(found.info)
                remove_moved(self._cluster, found.info.name, found.info.hash, copy)
                self._names.note_change(source)
                self._names.note_change(target)
                self._delete_later(before, unless=found)
        elif opened is not None:
            opened.edit = Edit.REWRITTEN
        elif found is None:
            raise no_such_file(source)

    def _unname(self, path: str, found: Found) -> None:
        with errors_as_numbers():
            removed = self._cluster.ask(
                self._cluster.coordinator.unname_object(self._names.name(path), with_object=not _is_empty(found))
            )
            self._names.note_change(path)
            if not removed.object_deleted:
                self._delete_later(found)

    def _delete_later(self, before: Found | None, unless: Found | None = None) -> None:
        """Have a large object that has lost its name deleted when no program has it open any more."""
        if before is None or before.info is None or (before.info.size or 0) <= CHUNK_BYTES:
            return
        if unless is None or unless.info is None or unless.info.hash != before.info.hash:
            self._pins.delete_later(ObjectHash(before.info.hash))

    def _name_empty_object(self, path: str, attributes: FileAttributes) -> None:
        name, name_object = self._names.name(path), self._cluster.coordinator.name_object
        with errors_as_numbers():
            try:
                self._cluster.ask(name_object(name, _EMPTY_OBJECT, attributes=attributes))
            except ObjectNotFound:
                with ScratchFile() as empty:
                    NewVersions(self._cluster, name, attributes).store(empty.fileno())
        self._names.note_change(path)

    def _keep_parent(self, path: str) -> None:
        """Give a folder that only its files make a name, because it stays when the last of them is gone."""
        folder = path.rpartition("/")[0]
        if folder in self._named_folders:
            return
        found = self._names.find(folder)
        if found is not None and found.info is None:
            self._name_empty_object(folder, attributes_of(found))
        self._named_folders.add(folder)

    def _touch_parent(self, path: str) -> None:
        self._touched_ns[path.rpartition("/")[0]] = time.time_ns()

    def _folder_entry(self, path: str, entry: Entry) -> Entry:
        """A folder with the time at which this mount last changed what is in it."""
        changed_ns = max(entry.modified_ns or self._root.modified_ns, self._touched_ns.get(path, 0))
        return entry._replace(
            modified_ns=changed_ns,
            accessed_ns=entry.accessed_ns or changed_ns,
            changed_ns=max(entry.changed_ns, changed_ns),
        )

    def _find(self, path: str) -> Found:
        if (found := self._names.find(path)) is None:
            raise no_such_file(path)
        return found

    def _check_name(self, path: str) -> None:
        """Raise OSError for a path that no file can have."""
        self._names.name(path)
        if self._is_own(path):
            raise PermissionError(errno.EPERM, f"the name {OWN_FOLDER} is reserved by Weft", path)

    def _is_own(self, path: str) -> bool:
        return not self._under and path.strip("/").split("/")[0] == OWN_FOLDER


def _is_empty(found: Found | None) -> bool:
    """Whether it is the empty object. That one stays, because new files, folders and links use it all the time."""
    return found is not None and found.info is not None and not found.info.size


class _ObjectFile(SharedFile):
    """An open file, and the name under which it was last stored."""

    def __init__(self, path: str, attributes: FileAttributes, content: "_StoredContent | None" = None) -> None:
        super().__init__(path, attributes, content)
        self.stored: Found | None = None
        self.stored_bytes = 0 if content is None else content.size_bytes
        """Its size when it was last stored. Later bytes are yet to be appended."""
        self.is_behind = False
        """Whether its appends were added to another machine's version, which its content here lacks."""
        if content is not None:
            self.note_stored(content.found)

    def store(self, versions: NewVersions) -> None:
        """Store the content as its `edit` allows. Raises ObjectReplaced."""
        expected = None if self.stored is None or self.stored.info is None else self.stored.info.hash
        store = partial(versions.store, self.descriptor, known_hash=self.known_hash)
        if self.edit is Edit.REWRITTEN:
            self.note_stored(Found(store()))
            self.is_behind = False
        elif self.edit is Edit.MODIFIED:
            self.note_stored(Found(store(expected)))
        elif not self.is_behind:
            try:
                self.note_stored(Found(store(expected)))
            except ObjectReplaced:
                self.is_behind = True
        if self.edit is Edit.APPENDED and self.is_behind:
            # It keeps its identity, so the kernel takes the joined version for another file.
            versions.append(self.descriptor, self.stored_bytes)
        self.stored_bytes = self.size_bytes

    def note_stored(self, stored: Found) -> None:
        """The content was stored."""
        self.stored = stored
        self.stored_identity = stored.identity
        # Programs that compare this time by path and by descriptor, such as `tar`, find no change.
        self.changed_ns = stored.entry.changed_ns


class _StoredContent:
    """The content of an object. Only the parts that are read are fetched."""

    def __init__(self, cluster: Cluster, pins: Pins, found: Found) -> None:
        assert found.info is not None, "a file has a name"
        self.found = found
        self.identity = found.identity
        self.size_bytes = found.info.size or 0
        self._hash = ObjectHash(found.info.hash)
        self._cluster = cluster
        self._pins = pins
        self._content: BufferedReader | BytesIO | None = None
        self._pin: str | None = None

    def load(self) -> None:
        """Fetch a small object. Keep a larger one in the cluster, whatever happens to its name."""
        if self._content is not None or not self.size_bytes:
            return
        if self.size_bytes <= CHUNK_BYTES:
            self._content = BytesIO(self._cluster.get(self._hash))
            return
        self._pin = self._pins.pin(self._hash)
        self._content = self._cluster.open(self._hash)

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes from an offset on, fewer at the end."""
        if not self.size_bytes:
            return b""
        self.load()
        assert self._content is not None, "it was loaded"
        self._content.seek(offset)
        return self._content.read(size_bytes)

    def close(self) -> None:
        """Drop what was fetched, and the pin."""
        if self._content is not None:
            self._content.close()
        if self._pin is not None:
            with errors_as_numbers():
                self._pins.unpin(self._pin)
