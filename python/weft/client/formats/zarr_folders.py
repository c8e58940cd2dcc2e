"""Puts a complete zarr array in the place of another, locally or with fsspec, and deletes nothing else."""

import re
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from weft.client.formats.location import Location
from weft.client.formats.zarr_stores import Node, node_at
from weft.model.url_redaction import redact

_METADATA: Final = ("zarr.json", ".zarray")
_OF_ARRAY: Final = re.compile(r"zarr\.json|\.zarray|\.zattrs|(c|\d+)([./]\d+)*")
_OLD: Final = "old"


class _NotRestoredError(OSError):
    """The only copy of the old array is in the draft's folder."""


def replaceable_array(target: Location) -> Node | None:
    """The array that a save would replace. Raises ValueError if anything else is there."""
    target.forget_listings()
    if not target.exists():
        return None
    if not target.is_folder():
        raise ValueError("it is a file; remove it, or choose another name")
    node, names = node_at(target), target.files()
    if node is not None and node.kind == "group":
        raise ValueError(f"it is a zarr group; name a member, as in {target.child('values')}")
    if others := [name for name in names if node is None or not _OF_ARRAY.fullmatch(name)]:
        raise ValueError(f"it has {others[0]}, which is no part of a zarr array; remove it, or choose another name")
    return node


@contextmanager
def draft_in(folder: Location) -> Iterator[Location]:
    """A place for an array that is being written. It is one level down, so that no group takes it for a member."""
    scratch = folder.child(f".weft-{secrets.token_hex(8)}")
    if scratch.filesystem is None:
        if not folder.exists():
            raise ValueError(f"there is no folder {folder}; create it first")
        Path(scratch.path).mkdir()
    is_kept = False
    try:
        yield scratch.child("new")
    except _NotRestoredError:
        is_kept = True
        raise
    finally:
        if not is_kept:
            with suppress(Exception):
                _remove(scratch)


def replace_array(draft: Location, target: Location, finish: Callable[[], None]) -> None:
    """Move a draft to a target that `replaceable_array` accepts, and `finish`. An error restores the old array."""
    old, has_old = draft.parent.child(_OLD), target.exists()
    if has_old and target.filesystem is not None:
        _copy(target, old)
    try:
        if target.filesystem is not None:
            _remove(target)
        elif has_old:
            Path(target.path).rename(old.path)
        _move(draft, target)
        finish()
    except BaseException:
        try:
            _restore(old, draft, target)
        except BaseException as error:
            raise _NotRestoredError(
                f"it could be neither replaced nor restored ({redact(repr(error))}); any old array is in {old}"
            ) from error
        raise


def _restore(old: Location, draft: Location, target: Location) -> None:
    if target.filesystem is not None:
        _remove(target)
    elif not draft.exists():
        _move(target, draft)
    if old.exists():
        _move(old, target)


def _move(source: Location, target: Location) -> None:
    """An object store cannot rename a folder, so there the source stays."""
    if source.filesystem is None:
        Path(source.path).rename(target.path)
    else:
        _copy(source, target)


def _copy(source: Location, target: Location) -> None:
    """The metadata comes last, because readers take a missing chunk for one of fill values."""
    source.forget_listings()
    files = source.files()
    for folder in {target.child(name).parent.path for name in files}:
        target.filesystem.makedirs(folder, exist_ok=True)
    for name in sorted(files, key=lambda name: name in _METADATA):
        target.filesystem.cp_file(files[name].path, target.child(name).path)
    target.forget_listings()


def _remove(folder: Location) -> None:
    """With fsspec, the metadata goes first. Its recursive `rm` would expand wildcards in the path."""
    if folder.filesystem is None:
        shutil.rmtree(folder.path)
        return
    folder.forget_listings()
    files = folder.files()
    for name in sorted(files, key=lambda name: name not in _METADATA):
        folder.filesystem.rm_file(files[name].path)
    folder.forget_listings()
    for path in sorted({folder.path, *folder.filesystem.find(folder.path, withdirs=True)}, reverse=True):
        with suppress(OSError):
            folder.filesystem.rmdir(path)
