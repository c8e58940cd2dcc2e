"""Saves an array as a zarr array: on its own, or as a member of a group, which is what xarray opens."""

import warnings
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final

import numpy as np

from weft.client.formats.blocks import ReadInto, Shape, block_count, block_shape, prefetched, read_blocks
from weft.client.formats.element_types import is_ml_type
from weft.client.formats.location import Location
from weft.client.formats.saving import suffix_of
from weft.client.formats.xarray_conventions import zarr_arguments
from weft.client.formats.zarr_folders import draft_in, replace_array, replaceable_array
from weft.client.formats.zarr_stores import ZARR_SUFFIX, Node, has_zarr_name, import_zarr, node_at, store_at
from weft.model.errors import BadArgument, WeftError
from weft.model.url_redaction import redact, redacted_errors

_CHUNK_BYTES: Final = 4 << 20
"""A block has several, which zarr compresses in parallel."""
_FILE_SUFFIXES: Final = (".npy", ".npz", ".safetensors")
_RESERVED_NAMES: Final = ("zarr.json", ".zarray", ".zattrs", ".zgroup", ".zmetadata")

_Groups = list[tuple[Location, Node | None]]
"""The groups around an array, innermost first. One without a node is yet to be created."""


def is_zarr_target(target: Location) -> bool:
    """Whether its path asks for zarr."""
    return has_zarr_name(target) and suffix_of(target) not in _FILE_SUFFIXES


def save_zarr(
    target: Location,
    shape: Shape,
    dtype: np.dtype[Any],
    read: ReadInto,
    attributes: Mapping[str, Any],
    zarr_format: int | None,
    advance: Callable[[int], object],
) -> None:
    """Write an array block by block, and report the bytes that are done. Raises BadArgument."""
    if zarr_format not in (None, 2, 3):
        raise BadArgument(f"zarr_format must be 2 or 3, not {zarr_format!r}")
    import_zarr()
    try:
        with redacted_errors():
            target = _normalized(target)
            place, old, groups = target.resolved(), replaceable_array(target), _enclosing_groups(target)
            _check_names(target, groups)
            groups += _linked_groups(target, groups)
            zarr_format = _chosen_format(zarr_format, old, groups)
            arguments = zarr_arguments(attributes, dtype, len(shape), zarr_format, target.name if groups else None)
            with draft_in(_nearest_folder(place, groups)) as draft:
                _fill(_created(draft, shape, dtype, zarr_format, arguments), dtype, read, advance)
                replaceable_array(target)  # Writing may have taken long.
                _create_groups(groups, zarr_format)
                _publish(draft, place, groups, zarr_format)
    except WeftError:
        raise
    except (OSError, ValueError) as error:
        raise BadArgument(f"{target} cannot be written: {redact(error)}") from error


def _normalized(target: Location) -> Location:
    """A path whose parents are the folders around it."""
    if target.filesystem is not None:
        return target
    path = Path(target.path)
    return target.resolved() if ".." in path.parts else Location(str(path.absolute()))


def _enclosing_groups(target: Location) -> _Groups:
    """The folders up to the nearest with zarr's suffix, and then all that are groups already."""
    groups: _Groups = []
    inner, is_in_store = target, is_zarr_target(target)
    while (folder := inner.parent).name and folder.path != inner.path:
        is_in_store = is_in_store and PurePosixPath(inner.name).suffix.lower() != ZARR_SUFFIX
        node = None
        with suppress(PermissionError):  # Access may be limited to the store.
            node = node_at(folder)
        if node is None and not is_in_store:
            break
        if node is not None and node.kind == "array":
            raise ValueError(f"{folder} is an array, which can have no members; choose another name")
        groups.append((folder, node))
        inner = folder
    return groups


def _check_names(target: Location, groups: _Groups) -> None:
    """The array and all groups but the outermost are members. zarr reads a backslash as a slash."""
    for member in [target, *(folder for folder, _ in groups)][:-1]:
        if member.name in _RESERVED_NAMES or "\\" in member.name:
            raise ValueError(f"a member of a zarr group cannot have the name {member.name}; choose another")


def _linked_groups(target: Location, known: _Groups) -> _Groups:
    """The other groups that have the array as a member, if its path has a symbolic link."""
    if (place := target.resolved()) == target:
        return []
    paths = {folder.resolved().path for folder, _ in known}
    return [(folder, node) for folder, node in _enclosing_groups(place) if node and folder.path not in paths]


def _chosen_format(wanted: int | None, old: Node | None, groups: _Groups) -> int:
    for folder, node in groups:
        if node is not None:
            if wanted not in (None, node.zarr_format):
                raise ValueError(f"the group {folder} has format {node.zarr_format}; save in that, or elsewhere")
            wanted = node.zarr_format
    return wanted or (3 if old is None else old.zarr_format)


def _nearest_folder(place: Location, groups: _Groups) -> Location:
    """The folder above the array, or above the groups that are missing: a failed save creates none."""
    folder = place.parent
    for group, _ in groups:
        if not group.exists():
            folder = group.parent
    return folder


def _created(draft: Location, shape: Shape, dtype: np.dtype[Any], zarr_format: int, arguments: dict[str, Any]) -> Any:
    refusal = f"zarr's format {zarr_format} has no dtype {dtype}; convert the elements, or save them as .npy"
    if is_ml_type(dtype):
        raise ValueError(refusal)
    try:
        if zarr_format == 2 and dtype.names is not None:
            _ = np.empty(0, dtype).data  # Its compressors need a buffer, which records with times lack.
        array = import_zarr().create_array(
            store_at(draft),
            shape=shape,
            dtype=dtype,
            chunks=block_shape(shape, max(1, _CHUNK_BYTES // dtype.itemsize)),
            zarr_format=zarr_format,
            # Without a fill value, format 2 leaves the elements of a missing chunk undefined.
            config={"write_empty_chunks": True},
            **arguments,
        )
        # zarr accepts some dtypes that it then describes as others, such as records with arrays in them.
        stored = import_zarr().open_array(array.store, mode="r", zarr_format=zarr_format).dtype
    except (TypeError, ValueError) as error:
        raise ValueError(f"{refusal} ({error})") from error
    if not np.can_cast(dtype, stored, "equiv"):
        raise ValueError(refusal)
    return array


def _fill(array: Any, dtype: np.dtype[Any], read: ReadInto, advance: Callable[[int], object]) -> None:
    block, done_bytes = block_shape(array.shape, block_count(dtype), array.chunks), 0
    with closing(prefetched(read_blocks(array.shape, dtype, read, block))) as blocks:
        for index, elements in blocks:
            array[index] = elements
            done_bytes += elements.nbytes
            advance(done_bytes)


def _create_groups(groups: _Groups, zarr_format: int) -> None:
    for folder, node in reversed(groups):
        if node is None:
            import_zarr().open_group(store_at(folder), mode="a", zarr_format=zarr_format)


def _publish(draft: Location, place: Location, groups: _Groups, zarr_format: int) -> None:
    """Move the array into place, and renew consolidated metadata. A new store gets that too, as from xarray.

    Both succeed or neither does: readers would decode the new chunks with the old shape and dtype.
    """
    begun: list[Location] = []

    def consolidate_all() -> None:
        for folder, node in groups:
            if folder == groups[-1][0] if node is None else node.is_consolidated:
                begun.append(folder)
                _consolidate(folder, zarr_format)

    try:
        replace_array(draft, place, consolidate_all)
    except BaseException:
        for folder in begun:
            with suppress(ValueError):
                _consolidate(folder, zarr_format)
        raise


def _consolidate(group: Location, zarr_format: int) -> None:
    zarr = import_zarr()
    try:
        with warnings.catch_warnings():
            # It warns that format 3 does not specify this yet, and of each file that is not a member.
            warnings.simplefilter("ignore", zarr.errors.ZarrUserWarning)
            zarr.consolidate_metadata(store_at(group), zarr_format=zarr_format)
    except (KeyError, OSError, TypeError, ValueError) as error:
        raise ValueError(
            f"the consolidated metadata of {group} cannot be renewed ({type(error).__name__}: {error}); make that "
            "group writable and all its members readable, or save elsewhere"
        ) from error
