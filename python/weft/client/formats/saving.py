"""Chooses the format of a new file by its suffix."""

from collections.abc import Buffer, Callable
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Final

from weft.client.formats.blocks import BlockSource
from weft.client.formats.element_types import numpy_dtype
from weft.client.formats.location import Location
from weft.client.formats.npy import write_npy, write_npz
from weft.client.formats.safetensors import Tensors, write_safetensors
from weft.client.objects.file_target import Produce, Write
from weft.model.errors import BadArgument

TABLE_SUFFIXES: Final = (".parquet", ".arrow", ".feather", ".ipc", ".arrows")


def suffix_of(target: Location) -> str:
    """The suffix of a file's name, in lower case."""
    return PurePosixPath(target.name).suffix.lower()


def producer(name: str, content: BlockSource | Tensors, suffix: str) -> Produce:
    """A function that writes an array, or several, in the format of a suffix. Raises BadArgument if it has none."""
    if isinstance(content, BlockSource):
        if suffix in ("", ".npy"):
            return lambda write: write_npy(_as_numpy(content), write)
        tensors, allowed = Tensors({name: content}, {}), ".npy, .npz, .safetensors or .zarr"
    else:
        tensors, allowed = content, ".safetensors or .npz"
    if suffix == ".safetensors":
        return lambda write: write_safetensors(tensors, write)
    if suffix == ".npz":
        return lambda write: write_npz({key: _as_numpy(one) for key, one in tensors.by_name.items()}, write)
    raise BadArgument(f"{name!r} cannot be saved as {suffix or 'a file without a suffix'}; use {allowed}")


def counted(produce: Produce, advance: Callable[[int], object]) -> Produce:
    """The same content. It reports how many bytes have been written."""

    def produce_counted(write: Write) -> None:
        done_bytes = 0

        def write_counted(data: Buffer) -> None:
            nonlocal done_bytes
            write(view := memoryview(data))
            advance(done_bytes := done_bytes + view.nbytes)

        produce(write_counted)

    return produce_counted


def _as_numpy(source: BlockSource) -> BlockSource:
    """Writers use only the bytes of the blocks."""
    return source if source.torch_dtype is None else replace(source, dtype=numpy_dtype(source.torch_dtype))
