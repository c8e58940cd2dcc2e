"""Random calls of fsspec and of the kernel, with results in a form that can be compared."""

import mmap
import os
import random
import stat
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from tests.process.datasets.differential.trees import Tree

Call = Callable[[Any], Any]
"""Takes a file system, or the root of a mount."""


def content_call(rng: random.Random, tree: Tree, root: str) -> Call:
    """A call that opens a file, and so gets its current content whatever the TTL."""
    path, size = f"{root}/{(name := tree.likely_file())}", _size(tree.root / name)
    # Sources disagree about empty ranges and those beyond the end.
    first = rng.randrange(size or 1)
    last = rng.randint(first + 1, size + 5)
    start = rng.choice([None, first, first - size]) if size else None
    end = rng.choice([None, last, last - size if last < size else None]) if size else None
    tuning = rng.choice([{}, {"block_size": 70_000}, {"cache_type": "none"}])
    calls = [
        partial(_method, "cat_file", [path], {}),
        partial(_method, "cat_file", [path], {"start": start, "end": end}),
        partial(_method, "read_text", [path], {"encoding": "latin-1", "newline": rng.choice([None, ""])}),
        partial(_method, "head", [path], {"size": last}),
    ]
    if size:
        calls += [
            partial(_method, "cat_ranges", [[path, path], [0, first], [1, last]], {"on_error": "raise"}),
            partial(_method, "tail", [path], {"size": last}),
            partial(_method, "read_block", [path, first, last - first], {"delimiter": rng.choice([None, b"\n"])}),
            partial(_read_pieces, path, tuning, [(first, 0, last - first), (-1, 2, 5), (-size, 1, 300_000)]),
        ]
    if size and root.startswith("http"):
        calls.append(partial(_method, "cat_file", [path], {"headers": {"Range": f"bytes={first}-"}}))
    return rng.choice(calls)


def metadata_call(rng: random.Random, tree: Tree, root: str) -> Call:
    """A call that depends on listings or attributes."""
    file, folder = f"{root}/{tree.likely_file()}", f"{root}/{tree.any_folder()}"
    path, depth = rng.choice([file, folder, folder]), {"maxdepth": rng.choice([None, None, 1, 2])}
    pattern = f"{root}/{rng.choice(['*', '*/*.csv', '**', '**/x*', '[ab]/*', 'a/?.csv', '*/'])}"
    detail, withdirs = rng.random() < 0.5, rng.random() < 0.5
    # With both flags, a local scan follows links as pyarrow's does.
    scan = depth | {"withdirs": withdirs, "detail": detail and not (withdirs and root.startswith("/"))}
    return rng.choice(
        [
            partial(_method, rng.choice(["exists", "lexists", "isfile", "isdir"]), [path], {}),
            partial(_method, "info", [path], {}),
            partial(_method, "size", [file], {}),
            partial(_method, "ls", [path], {"detail": detail} | rng.choice([{}, {}, {"refresh": True}])),
            partial(_method, "find", [path], scan),
            partial(_method, "glob", [pattern], depth | {"detail": detail}),
            partial(_method, "expand_path", [pattern], depth | {"recursive": withdirs}),
            partial(_method, "du", [folder], depth | {"total": detail}),
            partial(_method, "cat", [rng.choice([file, [file, f"{root}/keep"], f"{root}/*/*.csv"])], {}),
            partial(_walk, folder, depth),
            partial(_get, file),
        ]
    )


def kernel_call(rng: random.Random, tree: Tree) -> Call:
    """A call on a folder. It follows links, because a mount may show one as its target."""
    file, folder = tree.likely_file(), tree.any_folder()
    offset, count = (rng.randrange(_size(tree.root / file) + 5) for _ in "12")
    read = partial(_read, file, rng.choice(["read", "pread", "mmap"]), offset, count)
    return rng.choice([read, read, partial(_stat, rng.choice([file, folder])), partial(_scan, folder)])


def _size(path: Path) -> int:
    return path.stat().st_size if path.is_file() else 0


def _method(name: str, arguments: list[Any], options: dict[str, Any], system: Any) -> Any:
    result = getattr(system, name)(*arguments, **options)
    if name == "ls":
        return sorted(map(_entry, result) if options["detail"] else result)
    if name == "cat_ranges" and (errors := [one for one in result if isinstance(one, Exception)]):
        raise errors[0]
    if options.get("detail"):
        return {path: _entry(one or system.info(path)) for path, one in result.items()}
    return _entry(result) if name == "info" else result


def _entry(entry: dict[str, Any]) -> tuple[Any, ...]:
    """A listed link to a file has the type "file" in the cache, and "other" in the source."""
    kind = "link" if entry.get("islink") and entry["type"] != "directory" else entry["type"]
    return entry["name"].rstrip("/"), kind, kind == "directory" or entry["size"], entry.get("destination")


def _read_pieces(path: str, options: dict[str, Any], pieces: list[tuple[int, int, int]], system: Any) -> list[Any]:
    with system.open(path, **options) as file:
        return [(file.seek(offset, whence), file.read(count), file.tell()) for offset, whence, count in pieces]


def _walk(folder: str, options: dict[str, Any], system: Any) -> list[Any]:
    """Some sources yield an empty step for a missing folder, and others none."""
    steps = system.walk(folder, **options)
    return sorted((path, sorted(folders), sorted(files)) for path, folders, files in steps if folders or files)


def _get(path: str, system: Any) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        system.get_file(path, f"{folder}/copy")
        return Path(folder, "copy").read_bytes()


def _read(name: str, how: str, offset: int, count: int, root: Path) -> bytes:
    with (root / name).open("rb") as file:
        if how == "pread":
            return os.pread(file.fileno(), count, offset)
        if how == "read":
            return file.read(count) + file.read()
        # A system call gets an error where this process would get SIGBUS.
        with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped, tempfile.TemporaryFile(buffering=0) as copy:
            if copy.write(mapped) < len(mapped):
                raise OSError("a page could not be read")
            copy.seek(0)
            return copy.read()


def _stat(name: str, root: Path) -> int | str:
    found = (root / name).stat()
    return "folder" if stat.S_ISDIR(found.st_mode) else found.st_size


def _scan(name: str, root: Path) -> dict[str, tuple[bool, bool]]:
    with os.scandir(root / name) as entries:
        return {entry.name: (entry.is_dir(), entry.is_file()) for entry in entries}
