"""Recognizes and opens zarr stores. Only `import_zarr` and what calls it need the library."""

import json
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Any, Final, Literal, NamedTuple

from weft.client.formats.location import Location
from weft.client.formats.xarray_conventions import data_variables
from weft.model.errors import BadArgument

ZARR_SUFFIX: Final = ".zarr"
_CHOICES_MAX: Final = 20


class Node(NamedTuple):
    """What a folder's metadata says."""

    kind: Literal["array", "group"]
    zarr_format: int
    is_consolidated: bool = False


def import_zarr() -> Any:
    """The library. Raises BadArgument if it is missing."""
    try:
        import zarr
    except ModuleNotFoundError:
        raise BadArgument("a zarr store needs zarr; run `pip install 'weft-memory[zarr]'`") from None
    if not hasattr(zarr, "create_array"):
        raise BadArgument(f"zarr {zarr.__version__} is too old; run `pip install 'weft-memory[zarr]'`")
    return zarr


def has_zarr_name(location: Location) -> bool:
    """Whether it, or a folder above it, has zarr's suffix."""
    return any(part.lower().endswith(ZARR_SUFFIX) for part in PurePosixPath(str(location)).parts)


def node_at(folder: Location) -> Node | None:
    """The array or group in a folder. Raises ValueError if its metadata is damaged."""
    if (file := folder.child("zarr.json")).exists():
        with suppress(ValueError, RecursionError):
            match json.loads(file.read_metadata()):
                case {"node_type": "array"}:
                    return Node("array", 3)
                case {"node_type": "group", **others}:
                    return Node("group", 3, others.get("consolidated_metadata") is not None)
        raise ValueError(f"{file} describes neither an array nor a group; copy it again")
    if folder.child(".zgroup").exists():
        return Node("group", 2, folder.child(".zmetadata").exists())
    return Node("array", 2) if folder.child(".zarray").exists() else None


def store_at(folder: Location, *, read_only: bool = False) -> Any:
    """The library's store for a folder."""
    storage = import_zarr().storage
    if folder.filesystem is None:
        return storage.LocalStore(folder.path, read_only=read_only)
    return storage.FsspecStore.from_mapper(folder.filesystem.get_mapper(folder.path), read_only=read_only)


def open_zarr(folder: Location, node: Node) -> Any:
    """The array in a folder, or a group's only data variable. Raises ValueError."""
    zarr, store = import_zarr(), store_at(folder, read_only=True)
    path = ""
    if node.kind == "group":
        # Consolidated metadata may be stale, but an HTTP server need not list folders.
        is_http = folder.path.startswith(("http://", "https://"))
        group = zarr.open_group(
            store, mode="r", zarr_format=node.zarr_format, use_consolidated=is_http and node.is_consolidated
        )
        arrays = {path: one for path, one in group.members(max_depth=None) if isinstance(one, zarr.Array)}
        path = _only_choice(folder, sorted(data_variables(group, arrays) or arrays))
    return zarr.open_array(store, path=path, mode="r", zarr_format=node.zarr_format)


def _only_choice(folder: Location, paths: list[str]) -> str:
    if not paths:
        raise ValueError("it is a zarr group without arrays")
    if len(paths) > 1:
        listed = ", ".join(paths[:_CHOICES_MAX]) + (", ..." if len(paths) > _CHOICES_MAX else "")
        raise ValueError(f"it is a zarr group of several arrays ({listed}); load one, as in {folder.child(paths[0])}")
    return paths[0]
