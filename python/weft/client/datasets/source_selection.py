"""Chooses the `Source` for a path, a URL or an fsspec file system."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from weft.client.datasets.archive_source import ArchiveSource
from weft.client.datasets.http_source import HttpSource
from weft.client.datasets.local_source import LocalSource
from weft.client.datasets.source import Source
from weft.client.datasets.url_source import LayeredSource, UrlSource, protocols_of


def locate(path_or_url: str, storage_options: Mapping[str, Any] | None = None) -> tuple[Source, str]:
    """The source of a local path or an fsspec URL, and the path in it."""
    from weft.client.formats.location import Location

    location = Location.of(path_or_url, storage_options)
    if location.filesystem is not None:
        return source_of(location.filesystem), location.path if "?" in location.path else location.path.rstrip("/")
    return LocalSource(), os.fspath(Path(location.path).resolve())


def source_of(filesystem: Any) -> Source:
    """The source behind a file system. This sends no request."""
    from fsspec import AbstractFileSystem
    from fsspec.implementations.local import LocalFileSystem

    protocols, options = protocols_of(filesystem), filesystem.storage_options
    if isinstance(filesystem, LocalFileSystem):
        return LocalSource()
    if protocols & {"zip", "tar", "libarchive"}:
        file = options.get("fo", next(iter(filesystem.storage_args), None))
        can_reopen = isinstance(file, str | os.PathLike) and getattr(filesystem, "mode", "r") == "r"
        if can_reopen and not isinstance(container := source_of(filesystem.of.fs), LayeredSource):
            return ArchiveSource(filesystem, container)
        return LayeredSource(filesystem)
    wraps_another = any(isinstance(one, AbstractFileSystem) for one in vars(filesystem).values())
    if wraps_another or "fo" in options or protocols & {"git", "reference"}:
        return LayeredSource(filesystem)
    return HttpSource(filesystem) if protocols & {"http", "https"} else UrlSource(filesystem)
