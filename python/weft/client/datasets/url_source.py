"""A source behind an fsspec file system, such as a bucket."""

import errno
import os
import posixpath
import re
import secrets
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from weft.client.datasets.source import (
    FOLDER,
    IRREGULAR,
    UNKNOWN_NS,
    VERSION_BYTES,
    Info,
    Source,
    SourceFile,
    Uncacheable,
    digest,
    machine_id,
)
from weft.model.url_redaction import redact

_NETWORK_PROTOCOLS: Final = frozenset({"abfs", "ftp", "gs", "gcs", "hdfs", "hf", "s3", "sftp", "smb", "webhdfs"})
"""Their endpoint and a path name a file. Any other may depend on this machine's files."""
_ENDPOINT_FIELDS: Final = ("account_name", "base", "endpoint", "host", "port")
_PER_USER_PROTOCOLS: Final = frozenset({"ftp", "sftp"})
_FILE_SERVERS: Final = frozenset({"sftp", "smb"})
_OBJECT_STORES: Final = frozenset({"abfs", "gs", "gcs", "s3"})
NAMES_THIS_HOST: Final = re.compile(r"\blocalhost\b|\b127(\.\d+){3}\b|::1\b")
_TAGS: Final = ("ETag", "etag", "generation", "blob_id", "hash", "Content-MD5", "Digest")
_TIMES: Final = ("LastModified", "last_modified", "mtime", "modificationTime", "updated", "modify")
_PROGRAM_ID: Final = secrets.token_hex()
"""Process IDs are reused."""


class UrlSource(Source):
    """See `Source`."""

    def __init__(self, filesystem: Any) -> None:
        self._filesystem, self._process = filesystem, os.getpid()
        self._protocols = protocols_of(filesystem)
        self.shows_appends = bool(self._protocols & _FILE_SERVERS)
        self._endpoint: str | None = None

    @property
    def filesystem(self) -> Any:
        """A forked child gets its own, because the connections and the event loop are its parent's."""
        if self._process != os.getpid():
            old = self._filesystem
            self._filesystem, self._process = type(old)(*old.storage_args, **old.storage_options), os.getpid()
        return self._filesystem

    def identify(self, path: str) -> bytes:
        """The protocol, the endpoint and the path."""
        self._endpoint = self._endpoint or self._find_endpoint()
        return digest(self._endpoint, path)

    def stat(self, path: str, prefers_folder: bool = False) -> Info:
        """See `Source`."""
        # Many clients answer from a listing of the parent.
        for cached in (path, posixpath.dirname(path)):
            self.filesystem.invalidate_cache(cached)
        entry = self.filesystem.info(path)
        may_be_both = entry["type"] != "directory" and self._protocols & _OBJECT_STORES
        return FOLDER if prefers_folder and may_be_both and self.filesystem.isdir(path) else self._info(path, entry)

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """See `Source`. A folder hides an object of the same name."""
        self.filesystem.invalidate_cache(folder)
        entries: dict[str, Info] = {}
        for entry in sorted(self.filesystem.ls(folder, detail=True), key=lambda one: one["type"] != "directory"):
            path, is_folder = entry["name"].rstrip("/"), entry["type"] == "directory"
            name = "" if path == folder.rstrip("/") else path.rpartition("/")[2]
            if name in ("", ".", "..") or name in entries:
                if name or is_folder or entry.get("size"):  # Otherwise it is only the folder's marker.
                    entries[IRREGULAR] = FOLDER
            elif is_folder or (entry["type"] == "file" and entry.get("size") is not None):
                entries[name] = self._info(self.join(folder, name), entry)
            else:
                with suppress(FileNotFoundError):
                    entries[name] = self.stat(self.join(folder, name))
        self.filesystem.invalidate_cache(folder)  # Its own copy of the listing is ten times as large.
        return iter(entries.items())

    def open(self, path: str) -> SourceFile:
        """See `Source`."""
        return _UrlFile(self, path)

    def _info(self, path: str, entry: Mapping[str, Any]) -> Info:
        if entry["type"] == "directory":
            return FOLDER
        if (size := entry.get("size")) is None:
            raise Uncacheable(f"the source does not report the size of {redact(path)}")
        tag = next((str(entry[name]).strip('"') for name in _TAGS if entry.get(name)), None)
        modified_ns = _time_ns(next((entry[name] for name in _TIMES if entry.get(name)), None))
        version = digest(self.identify(path), size, tag or modified_ns, size=VERSION_BYTES)
        changed_ns = 0 if tag else modified_ns or UNKNOWN_NS
        return Info(stat.S_IFREG | 0o444, size, modified_ns or _time_ns(entry.get("created")), changed_ns, version)

    def _find_endpoint(self) -> str:
        system, options = self.filesystem, self.filesystem.storage_options
        if not self._protocols & _NETWORK_PROTOCOLS:
            process = (_PROGRAM_ID, os.getpid()) if "memory" in self._protocols else None
            # Credentials count too, because they may select the account.
            return ascii(
                (type(system), machine_id(), process, Path.cwd(), system.storage_args, sorted(options.items()))
            )
        # Only the client knows the endpoint that configuration files and the environment have chosen.
        found = [system.s3.meta.endpoint_url] if "s3" in self._protocols else list(system.storage_args)
        found += [getattr(system, name, None) or options.get(name) for name in _ENDPOINT_FIELDS]
        found += [options.get("username") or os.getuid()] if self._protocols & _PER_USER_PROTOCOLS else []
        endpoint = ascii((min(self._protocols), [one for one in found if isinstance(one, str | int)]))
        return endpoint + machine_id() if NAMES_THIS_HOST.search(endpoint) else endpoint


class LayeredSource(UrlSource):
    """A file system on top of other files, whose changes it does not report. It shares nothing with other sources."""

    def _info(self, path: str, entry: Mapping[str, Any]) -> Info:
        return super()._info(path, entry)._replace(changed_ns=UNKNOWN_NS)

    def _find_endpoint(self) -> str:
        return secrets.token_hex()


class _UrlFile:
    def __init__(self, source: UrlSource, path: str) -> None:
        self._source, self._path = source, path

    def stat(self, *, is_exact: bool = True) -> Info:  # noqa: ARG002
        return self._source.stat(self._path)

    def read_into(self, offset: int, into: memoryview) -> int:
        try:
            data = self._source.filesystem.cat_file(self._path, start=offset, end=offset + len(into))
        except OSError:
            # A range that begins after the end is an error, and the file may have been replaced by a shorter one.
            if self.stat().size > offset:
                raise
            return 0
        if len(data) > len(into):
            if len(data) != self.stat().size:
                message = "the content does not have the reported size; read the URL directly"
                raise OSError(errno.EIO, message, redact(self._path))
            data = data[offset : offset + len(into)]  # The server has ignored the range.
        into[: len(data)] = data
        return len(data)

    def close(self) -> None:
        pass


def protocols_of(filesystem: Any) -> set[str]:
    """The URL schemes of an fsspec file system."""
    return {filesystem.protocol} if isinstance(filesystem.protocol, str) else set(filesystem.protocol)


def _time_ns(value: object) -> int:
    """0 if the format is unknown."""
    if isinstance(value, str):
        with suppress(ValueError):
            parsed = datetime.fromisoformat(re.sub(r"^\d{8}(?=\d{6})", r"\g<0>T", value))  # FTP omits the T.
            value = parsed.replace(tzinfo=parsed.tzinfo or UTC)
    if isinstance(value, datetime):
        with suppress(ValueError, OverflowError):  # A time without a zone in the year 1 or 9999.
            value = value.timestamp()
    if not (isinstance(value, int | float) and abs(value) < 9e12):
        return 0
    return int(value * (1e9 if abs(value) < 9e9 else 1e6))  # WebHDFS counts milliseconds.
