"""Named objects as a file system of fsspec, for libraries that open `weft://data/train.parquet` by themselves.

    import pandas
    pandas.read_parquet("weft://data/train.parquet")

Folders exist as long as a name begins with them. An object may have the name of a folder; it then counts as a file, and
is listed beside the folder. A written file becomes an object when it is closed, and has its name only then; an object
that had the name before stays under its hash.

What if the coordinator is away? fsspec's own `exists` and `isfile` take every error for absence, and a program would
begin anew over its old work. Here only a coordinator's answer can mean absence; any other error is raised.
"""

import contextlib
import dis
import hashlib
import io
import os
import shutil
import sys
import traceback
from collections import deque
from collections.abc import Iterator
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression, has_magic
from fsspec.utils import isfilelike

from weft.api.names import NameInfo
from weft.api.objects import ObjectInfo
from weft.client.cluster import Cluster, connect
from weft.client.object_versions import NewVersions, remove_moved
from weft.client.objects.object_transfers import is_listed
from weft.client.objects.temporary_files import ScratchFile
from weft.client.regions.undetached_attachments import report_loss
from weft.model.errors import InvalidField, ObjectNotFound, ObjectReplaced
from weft.model.object_name import parse_object_name

_NEW_FOLDERS_MAX = 1_024
"""Folders from `mkdir` that are remembered, so that they can be listed while they are empty."""
_WRAPPERS_OF_FILES = (sys.stdlib_module_names - {"__main__"}) | {"fsspec", "isal", "lz4", "pandas", "pyarrow"}
"""The packages whose context managers close a file whatever has happened."""
_HASHED_BYTES = 1 << 20

_copied: ContextVar[list[tuple[str, str, str]] | None] = ContextVar("copied", default=None)
"""The sources, targets and hashes of the copies that a `mv` makes."""


class WeftFileSystem(AbstractFileSystem):  # type: ignore[misc]  # fsspec has no types.
    """The named objects of a cluster. The options are those of `weft.connect`."""

    protocol = "weft"
    root_marker = ""

    def __init__(self, url: str | None = None, *, secret: str | None = None, token: str | None = None, **options: Any):
        super().__init__(url=url, secret=secret, token=token, **options)
        self._cluster: Cluster = connect(url, secret=secret, token=token)
        self._new_folders: deque[str] = deque(maxlen=_NEW_FOLDERS_MAX)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        """The name in a path, also as libraries write it: `weft:///data/a`, `weft://data//a`, `weft://./data/a`."""
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        # pathlib turns `weft://` into `weft:/`.
        steps = super()._strip_protocol(path).removeprefix("weft:/").split("/")
        return "/".join(step for step in steps if step not in ("", "."))

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        """What is in a folder, or the file itself. Raises FileNotFoundError."""
        folder = self._strip_protocol(path).strip("/")
        inside: dict[tuple[str, bool], dict[str, Any]] = {}
        for named in self._names(folder, shallow=True):
            step, slash, _rest = _below(folder, named.name).partition("/")
            name = f"{folder}/{step}" if folder else step
            inside[name, bool(slash)] = _folder(name) if slash else _file_of(named)
        if not inside and folder and not self._is_made(folder):
            try:
                inside[folder, False] = self._file_info(folder)
            except FileNotFoundError:
                if folder not in self._new_folders:
                    raise
        entries = [inside[key] for key in sorted(inside)]
        return entries if detail else list(dict.fromkeys(entry["name"] for entry in entries))

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        """A file or a folder. Raises FileNotFoundError."""
        name = self._strip_protocol(path).strip("/")
        if not name:
            return _folder(name)
        page = self._cluster.ask(self._cluster.coordinator.names(name, limit=2, itself=True))
        own = next((one for one in page.names if one.name == name), None)
        if own is not None and own.is_file:
            return _file_of(own)
        is_made = own is not None and own.is_folder
        if is_made or any(one.is_file and is_listed(one) for one in page.names):
            return _folder(name)
        if page.next is None or next(self._names(name, shallow=True), None) is None:
            raise FileNotFoundError(name)
        return _folder(name)

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        """The bytes of a file, or of a part of it."""
        if start is None and end is None and not options:
            return self._cluster.objects.read(self._locate(self._strip_protocol(path)))
        return bytes(super().cat_file(path, start, end, **options))

    def exists(self, path: str, **_: Any) -> bool:
        """Whether there is a file or a folder. Raises if the coordinator does not answer."""
        return self._type_of(path) is not None

    def isfile(self, path: str) -> bool:
        """Whether there is a file. Raises if the coordinator does not answer."""
        return self._type_of(path) == "file"

    def isdir(self, path: str) -> bool:
        """Whether there is a folder, and no file of the same name. Raises if the coordinator does not answer."""
        return self._type_of(path) == "directory"

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **_: Any
    ) -> Any:
        """All files in a folder and below it; with `withdirs`, the folders too."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        folder = self._strip_protocol(path).strip("/")
        folders, files = {}, {}
        for named in self._names(folder):
            steps = _below(folder, named.name).split("/")
            if maxdepth is None or len(steps) <= maxdepth:
                files[named.name] = _file_of(named)
            for depth, _step in enumerate(steps[: None if maxdepth is None else maxdepth + 1]):
                above = "/".join([folder, *steps[:depth]]).strip("/")
                if above:
                    folders[above] = _folder(above)
        if folder:
            with contextlib.suppress(FileNotFoundError):
                files[folder] = self._file_info(folder)
        found = {**folders, **files} if withdirs else files
        return {name: found[name] for name in sorted(found)} if detail else sorted(found)

    def get_file(
        self, rpath: str, lpath: Any = None, callback: Any = DEFAULT_CALLBACK, outfile: Any = None, **_: Any
    ) -> None:
        """Copy a file to this machine, where it appears complete or not at all. For a folder, make a folder.

        Raises FileExistsError if an object and a folder have the same name.
        """
        target = outfile if outfile is not None else lpath

        def progress(done_bytes: int, total_bytes: int) -> None:
            callback.set_size(total_bytes)
            callback.absolute_update(done_bytes)

        try:
            if not isfilelike(target):
                is_folder = self.isdir(rpath)
                Path(target if is_folder else Path(target).parent).mkdir(parents=True, exist_ok=True)
                if is_folder:
                    return
            name = self._file_info(self._strip_protocol(rpath))["name"]
            self._cluster.objects.get(name, target, progress=progress)
        except (FileExistsError, NotADirectoryError) as error:
            raise FileExistsError(
                f"{rpath} cannot be copied to {lpath}: an object and a folder have the same name, and a disk cannot "
                "hold both; copy one of them to another place"
            ) from error

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        """Store bytes. With `mode="create"`, only one of several writers succeeds; fsspec's own only looks first."""
        super().pipe_file(path, value, mode, is_exclusive=mode == "create", **options)

    def put_file(
        self, lpath: Any, rpath: str, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any
    ) -> None:
        """Store a file of this machine, with the modes of `pipe_file`."""
        super().put_file(lpath, rpath, callback, mode, is_exclusive=mode == "create", **options)

    def created(self, path: str) -> datetime:
        """When the file got its name."""
        created = self._file_info(self._strip_protocol(path))["created"]
        assert isinstance(created, datetime), "each file has this time"
        return created

    def modified(self, path: str) -> datetime:
        """The same: an object never changes."""
        return self.created(path)

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:  # noqa: ARG002 - fsspec's
        """Store nothing: folders come with their files. DuckDB lists a new folder before it writes to it."""
        self._new_folders.append(self._strip_protocol(path))

    def makedirs(self, path: str, exist_ok: bool = False) -> None:  # noqa: ARG002 - fsspec's
        """As `mkdir`."""
        self.mkdir(path)

    def rmdir(self, path: str) -> None:
        """Remove an empty folder that was made in a mounted folder. Others go with their files."""
        name = self._strip_protocol(path).strip("/")
        if self._is_made(name) and next(self._names(name), None) is None:
            self._cluster.objects.remove(name)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove files; with `recursive`, all in a folder. The folders go with them."""
        found = self.expand_path(path, recursive=recursive, maxdepth=maxdepth)
        kinds = {one: self.info(one)["type"] for one in found}
        for name in [one for one, kind in kinds.items() if kind == "file"]:
            self.rm_file(name)
        if recursive:
            for name in sorted((one for one, kind in kinds.items() if kind == "directory"), reverse=True):
                self.rmdir(name)

    def rm_file(self, path: str) -> None:
        """Remove a name, and its object unless that has another name."""
        name = self._strip_protocol(path)
        self._file_info(name)
        self._cluster.objects.remove(name)

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        """Give an object a second name. No byte moves. A folder comes with its files."""
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        found = self.info(source)
        if found["type"] == "directory":
            return
        self._cluster.ask(self._cluster.coordinator.name_object(target, found["hash"]))
        if (copied := _copied.get()) is not None:
            copied.append((source, target, found["hash"]))

    def copy(self, path1: Any, path2: Any, *arguments: Any, **options: Any) -> None:
        """Copy files. A name such as `a[1].csv` that exists stands for itself alone, also in `get` and `put`."""
        if _is_pattern(path1) and isinstance(path2, str) and self.isfile(path1):
            path1, path2 = [path1], [_target_of(path1, path2, is_folder=self.isdir(path2))]
        super().copy(path1, path2, *arguments, **options)

    def get(self, rpath: Any, lpath: Any, *arguments: Any, **options: Any) -> None:
        """Copy files to this machine."""
        if _is_pattern(rpath) and isinstance(lpath, str) and self.isfile(rpath):
            rpath, lpath = [rpath], [_target_of(rpath, lpath, is_folder=Path(lpath).is_dir())]
        super().get(rpath, lpath, *arguments, **options)

    def put(self, lpath: Any, rpath: Any, *arguments: Any, **options: Any) -> None:
        """Copy files of this machine into the cluster."""
        if _is_pattern(lpath) and isinstance(rpath, str) and Path(lpath).is_file():
            lpath, rpath = [lpath], [_target_of(lpath, rpath, is_folder=self.isdir(rpath))]
        super().put(lpath, rpath, *arguments, **options)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> None:
        """Rename files; with `recursive`, all in a folder. What was not copied stays.

        fsspec's own `mv` copies, then removes whatever the first path leads to by then: also files that came meanwhile,
        and the only copy, if both paths lead to the same place.
        """
        copied: list[tuple[str, str, str]] = []
        before = _copied.set(copied)
        try:
            self.copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise", **options)
        finally:
            _copied.reset(before)
        targets = {target for _, target, _ in copied}
        moves = {source: (target, copied_hash) for source, target, copied_hash in copied if source not in targets}
        for source, (target, copied_hash) in sorted(moves.items()):
            remove_moved(self._cluster, source, copied_hash, partial(self._name, target))

    def _name(self, name: str, version: NameInfo) -> None:
        self._cluster.ask(self._cluster.coordinator.name_object(name, version.hash))

    def expand_path(
        self,
        path: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        assume_literal: bool = False,
        **options: Any,
    ) -> list[str]:
        """All files that paths and patterns lead to. A name such as `a*b` that exists stands for itself alone."""
        found: set[str] = set()
        for one in [path] if isinstance(path, str | os.PathLike) else path:
            name = self._strip_protocol(one)
            literal = assume_literal or (has_magic(name) and self.exists(name))
            with contextlib.suppress(FileNotFoundError):
                found.update(super().expand_path([name], recursive, maxdepth, assume_literal=literal, **options))
        if not found:
            raise FileNotFoundError(path)
        return sorted(found)

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a file. fsspec's own does not tell `_open` that it will put a compressor around the file."""
        codec = get_compression(self._strip_protocol(path), compression)
        options["is_compressed"] = codec is not None
        if codec == "zstd" and self._intrans and mode in ("wb", "xb", "ab"):
            file = super().open(path, mode, block_size, cache_options, None, **options)
            return compr[codec](_LentFile(file), mode=mode[0])
        return super().open(path, mode, block_size, cache_options, compression, **options)

    def _open(
        self,
        path: str,
        mode: str = "rb",
        *,
        autocommit: bool = True,
        is_exclusive: bool = False,
        is_compressed: bool = False,
        **_: Any,
    ) -> Any:
        mode = "xb" if is_exclusive else mode
        if mode == "rb":
            return self._cluster.objects.open(path, self._locate(path))
        if mode in ("wb", "xb", "ab"):
            parse_object_name(path)  # Before anything is written; errors of `close` are often ignored.
            if mode == "xb" and self.exists(path):
                raise FileExistsError(path)
            kind = _NewCompressedObject if is_compressed else _NewObject
            file = kind(self._cluster, path, mode, is_stored_when_closed=autocommit)
            if mode == "ab":
                file.copy_earlier_content(self)
            return file
        raise NotImplementedError(f"objects are read (rb), written (wb) or appended to (ab), not opened with {mode!r}")

    def _names(self, folder: str, *, shallow: bool = False) -> Iterator[NameInfo]:
        """The names in a folder and below it that lead to an object. Others have lost theirs, and cannot be read."""
        return (named for named in self._cluster.objects.names(folder, shallow=shallow) if named.size is not None)

    def _type_of(self, path: str) -> str | None:
        try:
            return str(self.info(path)["type"])
        except FileNotFoundError:
            return None

    def _file_info(self, path: str) -> dict[str, Any]:
        return _file_of(self._find_file(path)[0])

    def _locate(self, path: str) -> ObjectInfo:
        return self._find_file(path)[1]

    def _find_file(self, path: str) -> tuple[NameInfo, ObjectInfo]:
        try:
            location = self._cluster.ask(self._cluster.coordinator.locate_name(parse_object_name(path)))
        except (ObjectNotFound, InvalidField) as error:
            raise FileNotFoundError(path) from error
        if location.object is None:
            raise FileNotFoundError(f"{path}: the object of this name was deleted")
        if location.named.is_folder:
            raise FileNotFoundError(f"{path} is a folder")
        return location.named, location.object

    def _is_made(self, path: str) -> bool:
        """Whether a program has made this folder with `mkdir` in a mounted folder. It exists without files."""
        with contextlib.suppress(ObjectNotFound, InvalidField):
            return self._cluster.ask(self._cluster.coordinator.named(parse_object_name(path))).is_folder
        return False


def _is_pattern(path: Any) -> bool:
    return isinstance(path, str) and has_magic(path)


def _target_of(source: str, target: str, *, is_folder: bool) -> str:
    """Where a copy of one file goes: into a folder it goes under its own name."""
    return f"{target.rstrip('/')}/{source.rpartition('/')[2]}" if is_folder or target.endswith("/") else target


class _Content(ScratchFile):
    """The bytes of a new object. Every write ends here, also that of a buffer, so this knows whether one failed."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._object_name = name
        self.failure = ""

    def write(self, data: Any) -> int:
        """Write a part of the data, and return how much."""
        try:
            return super().write(data)
        except BaseException as error:
            self.failure = f"{type(error).__name__}: {error}"
            error.add_note(f"weft://{self._object_name} was not stored; open it again, and write all of it")
            raise


class _NewObject(io.BufferedRandom):
    """A file that is stored under its name when it is closed, unless the writing has failed.

    In a transaction of fsspec, it is stored by `commit` instead, when the whole transaction has succeeded.

    After an exception in `with fsspec.open(...)`, fsspec calls only `close`, and so does a text file around this one.
    Therefore `close` looks for a `with` statement that an exception is leaving, and notes on that exception that the
    file was not stored. A file that is closed in an `except` or `finally` block is stored, as a local one is.
    """

    def __init__(self, cluster: Cluster, name: str, mode: str, *, is_stored_when_closed: bool = True) -> None:
        # The temporary file is removed when this is collected.
        self._file = _Content(name)
        super().__init__(self._file)
        self._cluster = cluster
        self._name = name
        self._mode = mode
        self._earlier_hash: str | None = None
        self._earlier_bytes = 0
        self._failed = False
        self._is_stored_when_closed = is_stored_when_closed
        self._waiting: int | None = None
        """What a transaction will store: another descriptor of the temporary file."""
        self._handled_before = sys.exception()

    def __exit__(self, kind: Any, error: Any, trace: Any) -> None:
        if error is not None:
            self._fail(error)
        super().__exit__(kind, error, trace)

    def copy_earlier_content(self, filesystem: WeftFileSystem) -> None:
        """Start with what the name has now, in order to append to it. If that fails, nothing is stored."""
        self._failed = True
        if filesystem.isfile(self._name):
            with self._cluster.open(self._name) as earlier:
                shutil.copyfileobj(earlier, self)
            self.flush()
            self._earlier_bytes = self.tell()
            self._earlier_hash = _hash_of_start(self.fileno(), self._earlier_bytes)
        self._failed = False

    def close(self) -> None:
        """Store the object, unless the writing has failed."""
        if self.closed:
            return
        error, before = sys.exception(), self._handled_before
        # An exception keeps its frames and all their variables alive.
        self._handled_before = None
        try:
            self.flush()
            if self._failed:
                return
            if error is not None and error is not before and _is_leaving_with_statement(error):
                self._fail(error)
            elif self._file.failure:
                # Below a compressor, the program has had the error, and cannot get another.
                if not getattr(self, "_finalizing", False):
                    raise OSError(
                        f"weft://{self._name} was not stored, because a write failed ({self._file.failure}); open it "
                        "again, and write all of it"
                    )
            elif not self._is_stored_when_closed:
                self._waiting = os.dup(self.fileno())
            elif sys.is_finalizing():
                # Python has stopped imports and threads. Before that, a text file around this one still had data.
                report_loss(f"weft://{self._name} was not stored, because it was still open at exit; close it first")
            else:
                self._store(self.fileno())
        except Exception as failure:
            # Python sets this when it collects an open file, and ignores errors. fsspec's compressors leave each open.
            if not getattr(self, "_finalizing", False):
                raise
            report_loss(f"weft://{self._name} was not stored: {type(failure).__name__}: {failure}")
        finally:
            # Closing tries once more to write the buffer, whose failure is known by now.
            with contextlib.suppress(OSError) if self._file.failure else contextlib.nullcontext():
                super().close()

    def commit(self) -> None:
        """Store the object, at the end of its transaction; if it is still open, when it is closed."""
        self._is_stored_when_closed = True
        if self._waiting is not None:
            try:
                self._store(self._waiting)
            finally:
                self.discard()

    def discard(self) -> None:
        """Forget what was written, because the transaction has failed."""
        self._failed = True
        if self._waiting is not None:
            os.close(self._waiting)
            self._waiting = None

    def _fail(self, error: BaseException) -> None:
        if not (self._failed or self.closed or self._file.failure):
            _note_loss(error, self._name)
        self._failed = True

    def _store(self, descriptor: int) -> None:
        versions = NewVersions(self._cluster, self._name)
        if self._mode == "wb":
            versions.store(descriptor)
            return
        try:
            versions.store(descriptor, self._earlier_hash)
        except ObjectReplaced as error:
            if self._mode == "xb":
                raise FileExistsError(self._name) from error
            # A program that has gone back and changed the earlier bytes has done more than append.
            if self._earlier_hash not in (None, _hash_of_start(descriptor, self._earlier_bytes)):
                raise
            versions.append(descriptor, self._earlier_bytes)


class _NewCompressedObject(_NewObject):
    """The file below a compressor of fsspec. Closing the compressor does not close it, but writes its last bytes.

    So the last write shows whether an exception has left the compressor's `with` statement.
    """

    _is_incomplete = False

    def write(self, data: Any, /) -> int:
        """Write compressed bytes."""
        self._is_incomplete = self._is_left_by_exception()
        return super().write(data)

    def note_release(self) -> None:
        """Note that the compressor has let go of this file."""
        self._is_incomplete |= self._is_left_by_exception()

    def _is_left_by_exception(self) -> bool:
        error = sys.exception()
        if error is None or error is self._handled_before or not _is_leaving_with_statement(error):
            return False
        if not (self._is_incomplete or self._file.failure):
            _note_loss(error, self._name)
        return True

    def close(self) -> None:
        """Store the object, unless the writing has failed."""
        if self._is_incomplete:
            self.discard()
        super().close()


class _LentFile:
    """A file of a transaction, as a compressor gets it that may close without a write, as that of Zstandard does.

    Such a compressor only drops its file. The transaction keeps the file itself alive, but not this.
    """

    def __init__(self, file: _NewCompressedObject) -> None:
        self._file = file

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def __del__(self) -> None:
        self._file.note_release()


def _note_loss(error: BaseException, name: str) -> None:
    error.add_note(f"weft://{name} was not stored; to keep what was written, close it in an except block")


def _hash_of_start(descriptor: int, size_bytes: int) -> str:
    """The hash that the first bytes of a file have as an object."""
    digest = hashlib.sha256()
    for offset in range(0, size_bytes, _HASHED_BYTES):
        digest.update(os.pread(descriptor, min(_HASHED_BYTES, size_bytes - offset), offset))
    return digest.hexdigest()


def _is_leaving_with_statement(error: BaseException) -> bool:
    """Whether the caller of `close` or `write` is the `__exit__` of a file, for this exception.

    A program's own context manager may close the file in order to keep it, and then swallow the exception.
    """
    reached = {frame for frame, _ in traceback.walk_tb(error.__traceback__)}
    for frame, _ in traceback.walk_stack(sys._getframe(1)):  # noqa: SLF001 - it is documented.
        if frame.f_globals is globals():
            continue
        if frame in reached and dis.opname[frame.f_code.co_code[frame.f_lasti]] == "WITH_EXCEPT_START":
            return True
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _WRAPPERS_OF_FILES:
            return False
    return False


def _below(folder: str, name: str) -> str:
    """The rest of a name after its folder."""
    return name[len(folder) + 1 :] if folder else name


def _file_of(named: NameInfo) -> dict[str, Any]:
    created = datetime.fromisoformat(named.named_at)
    # pyarrow reads the time from `mtime`.
    times = {"created": created, "mtime": created}
    return {"name": named.name, "size": named.size or 0, "type": "file", "hash": named.hash, **times}


def _folder(name: str) -> dict[str, Any]:
    return {"name": name, "size": 0, "type": "directory"}
