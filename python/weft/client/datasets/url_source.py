"""A source behind an fsspec file system, such as a bucket."""

import os
import re
import stat
from collections.abc import Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from weft.client.datasets.source import UNKNOWN_NS, VERSION_BYTES, Info, digest, machine_id

_NETWORK_PROTOCOLS: Final = frozenset(
    {"abfs", "ftp", "gs", "gcs", "hdfs", "hf", "http", "https", "s3", "sftp", "smb", "webhdfs"}
)
"""Their endpoint and a path name a file. Any other may depend on this machine's files, as an archive does."""
_ENDPOINT_FIELDS: Final = ("account_name", "base", "endpoint", "host", "port")
_PER_USER_PROTOCOLS: Final = frozenset({"ftp", "sftp"})
_IS_CREDENTIAL: Final = re.compile(r"auth|credential|header|key|passw|secret|token", re.IGNORECASE)
_NAMES_THIS_HOST: Final = re.compile(r"\blocalhost\b|\b127(\.\d+){3}\b|::1\b")
_TAGS: Final = ("ETag", "etag", "generation", "blob_id", "hash", "Content-MD5", "Digest")
_TIMES: Final = ("LastModified", "last_modified", "mtime", "modificationTime", "updated", "modify", "created")


class UrlSource:
    """See `Source`."""

    def __init__(self, filesystem: Any) -> None:
        self._filesystem, self._process = filesystem, os.getpid()
        self._protocols = {filesystem.protocol} if isinstance(filesystem.protocol, str) else set(filesystem.protocol)
        self.lists_all = not self._protocols & {"http", "https"}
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
        is_local = not self.lists_all and _NAMES_THIS_HOST.search(path)
        return digest(self._endpoint, machine_id() if is_local else None, path)

    def stat(self, path: str) -> Info:
        """See `Source`."""
        self.filesystem.invalidate_cache(path)
        return _info(self.filesystem.info(path))

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """See `Source`."""
        self.filesystem.invalidate_cache(folder)
        for entry in self.filesystem.ls(folder, detail=True):
            # A bucket may have an empty object with the folder's name.
            if (path := entry["name"].rstrip("/")) != folder.rstrip("/"):
                is_complete = entry["type"] == "directory" or entry.get("size") is not None
                yield path.rpartition("/")[2], _info(entry) if is_complete else self.stat(path)
        self.filesystem.invalidate_cache(folder)  # Its own copy of the listing is ten times as large.

    def open(self, path: str) -> "_UrlFile":
        """See `Source`."""
        return _UrlFile(self, path)

    def _find_endpoint(self) -> str:
        system, options = self.filesystem, self.filesystem.storage_options
        if not self._protocols & _NETWORK_PROTOCOLS:
            process = os.getpid() if "memory" in self._protocols else None
            return ascii(
                (min(self._protocols), machine_id(), process, str(Path.cwd()), system.storage_args, _public(options))
            )
        # Only the client knows the endpoint that configuration files and the environment have chosen.
        found = [system.s3.meta.endpoint_url] if "s3" in self._protocols else list(system.storage_args)
        found += [getattr(system, name, None) or options.get(name) for name in _ENDPOINT_FIELDS]
        found += [options.get("username")] if self._protocols & _PER_USER_PROTOCOLS else []
        endpoint = ascii((min(self._protocols), [one for one in found if isinstance(one, str | int)]))
        return endpoint + machine_id() if _NAMES_THIS_HOST.search(endpoint) else endpoint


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
            data = data[offset : offset + len(into)]  # The server has ignored the range.
        into[: len(data)] = data
        return len(data)

    def close(self) -> None:
        pass


def _info(entry: Mapping[str, Any]) -> Info:
    if entry["type"] == "directory":
        return Info(stat.S_IFDIR | 0o555)
    if (size := entry.get("size")) is None:
        raise OSError(
            f"the size of {entry['name'].partition('?')[0]} is unknown, so it cannot be cached; read it directly"
        )
    tag = next((str(entry[name]).strip('"') for name in _TAGS if entry.get(name)), None)
    modified = next((entry[name] for name in _TIMES if entry.get(name)), None)
    seconds = modified.timestamp() if isinstance(modified, datetime) else modified
    modified_ns = int(seconds * 1e9) if isinstance(seconds, int | float) and abs(seconds) < 9e9 else 0
    changed_ns = 0 if tag else modified_ns if modified else UNKNOWN_NS
    return Info(
        stat.S_IFREG | 0o444, size, modified_ns, changed_ns, digest(size, tag or str(seconds), size=VERSION_BYTES)
    )


def _public(options: Any) -> Any:
    if not isinstance(options, Mapping):
        return options
    return sorted((name, _public(value)) for name, value in options.items() if not _IS_CREDENTIAL.search(name))
