"""Reads a folder's files through the cache, many at a time."""

import stat
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from pathlib import PurePath

from weft.client.datasets.dataset import Dataset
from weft.client.datasets.file_version import BLOCK_BYTES, FileVersion, VersionChanged

Failed = Callable[[str, OSError], object]

_PART_BLOCKS = 16
"""As much as a reader fetches with one request."""


def find_files(dataset: Dataset, root: str, threads: int, failed: Failed) -> dict[str, int]:
    """The size of each file at or below a path. Links are followed, except to folders that contain it."""

    def visit(folder: str) -> list[tuple[str, int | None]]:
        found: list[tuple[str, int | None]] = []
        for name, info in dataset.metadata.listing(folder):
            path, is_link = dataset.source.join(folder, name), stat.S_ISLNK(info.mode)
            try:
                info = dataset.metadata.resolve(path)[1] if is_link else info
                path = dataset.source.real_path(path) if is_link and stat.S_ISDIR(info.mode) else path
            except OSError:
                continue
            if stat.S_ISREG(info.mode) or (
                stat.S_ISDIR(info.mode) and not (is_link and PurePath(root).is_relative_to(path))
            ):
                found.append((path, info.size if stat.S_ISREG(info.mode) else None))
        return found

    if not stat.S_ISDIR((top := dataset.metadata.resolve(root, is_below_root=False, prefers_folder=True)[1]).mode):
        return {root: top.size}
    sizes: dict[str, int] = {}
    folders, seen = {root}, {root}
    while folders:
        entries = [
            entry for found in _in_threads(visit, ((one,) for one in folders), threads, failed) for entry in found
        ]
        sizes |= {path: size for path, size in entries if size is not None}
        folders = {path for path, size in entries if size is None} - seen
        seen |= folders
    return sizes


def warm(dataset: Dataset, sizes: dict[str, int], threads: int, failed: Failed) -> Iterator[int]:
    """Load every block, and yield the bytes of each part that is done."""

    def parts() -> Iterator[tuple[str, _File, int]]:
        for path, size in sizes.items():
            firsts = range(0, -(-size // BLOCK_BYTES), _PART_BLOCKS)
            file = _File(dataset, path, len(firsts))
            yield from ((path, file, first) for first in firsts)

    return _in_threads(lambda _, file, first: file.load(first), parts(), threads, failed)


class _File:
    """Stays open for all of its parts, because a server without ranges sends the whole file for each open."""

    def __init__(self, dataset: Dataset, path: str, parts: int) -> None:
        self._dataset, self._path, self._parts_left, self._lock = dataset, path, parts, threading.Lock()
        self._version: FileVersion | None = None

    def load(self, first: int) -> int:
        try:
            with self._lock:
                version = self._version = self._version or self._dataset.open(self._path)
            blocks = range(first, min(first + _PART_BLOCKS, -(-version.info.size // BLOCK_BYTES)))
            return len(version.load(blocks)) if blocks else 0
        except VersionChanged:
            raise OSError("it is being changed") from None
        finally:
            with self._lock:
                self._parts_left -= 1
                if not self._parts_left and self._version is not None:
                    self._version.close()


def _in_threads[T](
    function: Callable[..., T], calls: Iterator[tuple[object, ...]], threads: int, failed: Failed
) -> Iterator[T]:
    """The results of the calls that succeed, in any order. The first argument of each is a path."""
    with ThreadPoolExecutor(threads) as pool:
        running: dict[Future[T], str] = {}
        while True:
            while len(running) < threads and (call := next(calls, None)) is not None:
                running[pool.submit(function, *call)] = str(call[0])
            if not running:
                return
            for done in wait(running, return_when=FIRST_COMPLETED).done:
                path = running.pop(done)
                if isinstance(error := done.exception(), OSError):
                    failed(path, error)
                else:
                    yield done.result()
