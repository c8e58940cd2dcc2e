"""The bytes for the demo: real files, one after another, repeated until there are enough.

A corpus lists pieces of files that add up to a size. It can be read as blocks, to put it into a region, and hashed, to
compare it with what was read from the region. Hashing reads the files again, so the comparison is with the files
themselves.
"""

import hashlib
import os
import sysconfig
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Self

from msgspec import Struct

from weft.model.errors import BadArgument

# The size of one read: large enough to make system calls cheap, and small enough for a smooth progress bar.
BLOCK_BYTES = 2 << 20


class FilePart(Struct, frozen=True, kw_only=True):
    """The first `size_bytes` bytes of a file."""

    path: Path
    size_bytes: int


class Corpus(Struct, frozen=True, kw_only=True):
    """Files laid end to end, possibly repeated, cut at `size_bytes`."""

    pieces: tuple[FilePart, ...]
    size_bytes: int

    @classmethod
    def of_file(cls, file: Path, size_bytes: int) -> Self:
        """The whole file, repeated until there are at least `size_bytes`."""
        file_bytes = file.stat().st_size
        if file_bytes == 0:
            raise BadArgument(f"{file} is empty; give another file, or none to use Python's own")
        return cls._laid([FilePart(path=file, size_bytes=file_bytes)], max(size_bytes, file_bytes))

    @classmethod
    def of_python(cls, size_bytes: int) -> Self:
        """The files of this Python installation in alphabetical order, repeated until there are enough."""
        library = Path(sysconfig.get_paths()["stdlib"])
        return cls._laid(list(_files_under(library, size_bytes)), size_bytes)

    @classmethod
    def _laid(cls, pieces: list[FilePart], size_bytes: int) -> Self:
        laid: list[FilePart] = []
        left_bytes = size_bytes
        while left_bytes > 0:
            for piece in pieces:
                taken_bytes = min(piece.size_bytes, left_bytes)
                laid.append(FilePart(path=piece.path, size_bytes=taken_bytes))
                left_bytes -= taken_bytes
                if left_bytes == 0:
                    break
        return cls(pieces=tuple(laid), size_bytes=size_bytes)

    @property
    def file_count(self) -> int:
        """The number of different files."""
        return len({piece.path for piece in self.pieces})

    def blocks(self) -> Iterator[bytes]:
        """The bytes in order. Every block except the last has BLOCK_BYTES."""
        pending = bytearray()
        for piece in self.pieces:
            with piece.path.open("rb") as file:
                left_bytes = piece.size_bytes
                while left_bytes > 0:
                    data = file.read(min(left_bytes, BLOCK_BYTES - len(pending)))
                    if not data:
                        raise BadArgument(
                            f"{piece.path} became shorter while it was read; try again with a file that does not change"
                        )
                    pending += data
                    left_bytes -= len(data)
                    if len(pending) == BLOCK_BYTES:
                        yield bytes(pending)
                        pending.clear()
        if pending:
            yield bytes(pending)


class Fingerprint(Struct, frozen=True, kw_only=True):
    """The SHA-256 of some bytes, and how often each byte value occurs."""

    sha256: str
    histogram: tuple[int, ...]


def fingerprint(blocks: Iterable[bytes | memoryview]) -> Fingerprint:
    """The fingerprint of blocks laid end to end."""
    digest = hashlib.sha256()
    # Only here, because every command imports this file, and numpy takes as long to load as all the rest.
    import numpy

    counts = numpy.zeros(256, dtype=numpy.int64)
    for block in blocks:
        digest.update(block)
        counts += numpy.bincount(numpy.frombuffer(block, dtype=numpy.uint8), minlength=256)
    return Fingerprint(sha256=digest.hexdigest(), histogram=tuple(int(count) for count in counts))


def _files_under(folder: Path, size_bytes: int) -> Iterator[FilePart]:
    """Yield files in alphabetical order until there are enough. Skips links, empty files and unreadable ones."""
    found_bytes = 0
    for path in _walk(folder):
        if found_bytes >= size_bytes:
            return
        try:
            file_bytes = path.stat().st_size
            with path.open("rb"):
                pass
        except OSError:
            continue
        if file_bytes:
            found_bytes += file_bytes
            yield FilePart(path=path, size_bytes=file_bytes)
    if found_bytes == 0:
        raise BadArgument(f"there are no readable files under {folder}; give `weft demo` a file")


def _walk(folder: str | Path) -> Iterator[Path]:
    """Yield the regular files below a folder, and list no more folders than the caller needs."""
    try:
        entries = sorted(os.scandir(folder), key=lambda entry: entry.name)
    except OSError:
        return
    for entry in entries:
        if entry.is_dir(follow_symlinks=False):
            yield from _walk(entry.path)
        # A cache file may be rewritten while the demo runs; sources stay.
        elif entry.is_file(follow_symlinks=False) and not entry.name.endswith(".pyc"):
            yield Path(entry.path)
