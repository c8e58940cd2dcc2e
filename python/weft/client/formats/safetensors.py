"""Safetensors files: the length of a JSON header, the header, then the elements of each tensor in little-endian order.

The format's own library maps a local file, and writes from local memory: see decision 33.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec
import numpy as np

from weft.api.client.type_info import prepared
from weft.client.formats.blocks import Block, BlockSource, Shape, read_blocks
from weft.client.formats.doubts import Doubt
from weft.client.formats.element_types import numpy_dtype
from weft.client.formats.location import Location, check_shape, check_size, read_bytes
from weft.client.formats.npy import read_block, write_elements
from weft.client.formats.recognition import format_of
from weft.client.objects.file_target import Write
from weft.model.decoding import decode_json
from weft.model.errors import BadArgument
from weft.model.text_files import decode_text

_TYPES: Final = {
    "BOOL": ("bool", 1),
    **{f"I{bits}": (f"int{bits}", bits // 8) for bits in (8, 16, 32, 64)},
    **{f"U{bits}": (f"uint{bits}", bits // 8) for bits in (8, 16, 32, 64)},
    **{f"F{bits}": (f"float{bits}", bits // 8) for bits in (16, 32, 64)},
    "BF16": ("bfloat16", 2),
    "C64": ("complex64", 8),
    "F8_E4M3": ("float8_e4m3fn", 1),
    "F8_E4M3FNUZ": ("float8_e4m3fnuz", 1),
    "F8_E5M2": ("float8_e5m2", 1),
    "F8_E5M2FNUZ": ("float8_e5m2fnuz", 1),
    "F8_E8M0": ("float8_e8m0fnu", 1),
}
"""The name that NumPy and PyTorch both give each type, and its size in bytes."""
_CODES: Final = {name: code for code, (name, _) in _TYPES.items()}
_METADATA: Final = "__metadata__"
_FORMAT: Final = "format"
_LENGTH_BYTES: Final = 8
HEADER_BYTES_MAX: Final = 100_000_000
"""The format's limit."""


class _Entry(msgspec.Struct):
    dtype: str
    shape: tuple[int, ...]
    data_offsets: tuple[int, int]


class _Index(msgspec.Struct):
    weight_map: dict[str, str]


class Tensors(NamedTuple):
    """Tied tensors are the same object under several names."""

    by_name: dict[str, BlockSource]
    metadata: dict[str, str]


def read_weight_map(index: Location) -> dict[str, str]:
    """The shard of each tensor. Raises ValueError."""
    text = decode_text(index.read_metadata())
    try:
        return decode_json(text, prepared(_Index)).weight_map
    except msgspec.DecodeError as error:
        raise ValueError(
            f"{index.name} is not the index of a sharded model, the only JSON that loads: {error}"
        ) from None


class TensorReader(ExitStack):
    """Reads the shards of a model. Only one is open at a time, because fsspec buffers megabytes for each."""

    def __init__(self, doubt: Doubt, *, as_torch: bool) -> None:
        super().__init__()
        self._doubt = doubt
        self._as_torch = as_torch
        self._opened: tuple[Location, BinaryIO] | None = None

    def read_index(self, index: Location) -> Tensors:
        """The tensors of the shards that a `.safetensors.index.json` lists. Raises ValueError."""
        shards = read_weight_map(index)
        tensors = self.read([index.sibling(name) for name in sorted(set(shards.values()))])
        if missing := shards.keys() - tensors.by_name.keys():
            raise ValueError(f"{shards[min(missing)]} lacks the tensor {min(missing)!r}; download the model again")
        return tensors

    def read(self, shards: Sequence[Location]) -> Tensors:
        """The tensors of these files. Raises ValueError."""
        by_name: dict[str, BlockSource] = {}
        metadata: dict[str, str] = {}
        for shard in shards:
            try:
                found = self._read_shard(shard)
            except ValueError as error:
                raise ValueError(f"{shard.name}: {error}" if len(shards) > 1 else error) from None
            if repeated := by_name.keys() & found.by_name.keys():
                raise ValueError(f"several files have the tensor {min(repeated)!r}; load the files separately")
            by_name, metadata = by_name | found.by_name, metadata | found.metadata
        ties = _ties(Tensors(by_name, metadata))
        if doubtful := [name for name, kept in ties.items() if name.rpartition(".")[2] != kept.rpartition(".")[2]]:
            self._doubt(
                f"the metadata {doubtful[0]!r} names the tensor {ties[doubtful[0]]!r}, and would be loaded as a tied "
                "tensor; remove that key if it is only a note"
            )
        return Tensors(by_name | {name: by_name[kept] for name, kept in ties.items()}, metadata)

    def _read_shard(self, shard: Location) -> Tensors:
        file = self._file(shard)
        size_bytes = file.seek(0, os.SEEK_END)
        file.seek(0)
        if (length := int.from_bytes(read_bytes(file, _LENGTH_BYTES), "little")) > HEADER_BYTES_MAX:
            raise ValueError(f"it does not begin with a safetensors header; its format is {format_of(shard)}")
        first_byte = _LENGTH_BYTES + length
        check_size(size_bytes, first_byte)
        try:
            header = decode_json(read_bytes(file, length), prepared(dict[str, Any]))
            metadata = msgspec.convert(
                {} if (notes := header.pop(_METADATA, None)) is None else notes, prepared(dict[str, str])
            )
            entries = msgspec.convert(header, prepared(dict[str, _Entry]))
        except msgspec.DecodeError as error:
            raise ValueError(f"its safetensors header is invalid: {error}") from None
        by_name, end = {}, 0
        for name, entry in sorted(entries.items(), key=lambda item: item[1].data_offsets):
            by_name[name] = source = self._source(shard, first_byte + end, name, entry)
            if entry.data_offsets != (end, end := end + source.nbytes):
                raise ValueError(f"the offsets of the tensor {name!r} do not match its shape and its neighbors")
        check_size(size_bytes, first_byte + end)
        if excess_bytes := size_bytes - first_byte - end:
            raise ValueError(f"the file has {excess_bytes:,} bytes after its last tensor; copy it again")
        return Tensors(by_name, metadata)

    def _source(self, shard: Location, first_byte: int, name: str, entry: _Entry) -> BlockSource:
        if entry.dtype not in _TYPES:
            raise ValueError(f"the tensor {name!r} has the type {entry.dtype}, which is not supported")
        type_name, item_bytes = _TYPES[entry.dtype]
        check_shape(entry.shape, item_bytes)
        dtype = np.dtype(f"V{item_bytes}") if self._as_torch else numpy_dtype(type_name)
        blocks = partial(self._blocks, shard, first_byte, entry.shape, dtype)
        return BlockSource(entry.shape, dtype, blocks, type_name if self._as_torch else None)

    def _blocks(self, shard: Location, first_byte: int, shape: Shape, dtype: np.dtype[Any]) -> Iterator[Block]:
        return read_blocks(shape, dtype, partial(read_block, self._file(shard), first_byte, shape))

    def _file(self, location: Location) -> BinaryIO:
        if self._opened is None or self._opened[0] != location:
            self.close()
            self._opened = location, self.enter_context(location.open())
        return self._opened[1]


def write_safetensors(tensors: Tensors, write: Write) -> None:
    """PyTorch's tied tensors are written once, as by `save_model`. Raises BadArgument for an unsupported type."""
    if _METADATA in tensors.by_name:
        raise BadArgument(f"safetensors reserves the name {_METADATA!r}; save the value as .npz")
    # A tie whose tensor was removed would bring that back.
    removed = _ties(tensors)
    metadata = {name: text for name, text in tensors.metadata.items() if name not in removed}
    names: dict[BlockSource, str] = {}
    for name, source in sorted(tensors.by_name.items(), key=lambda item: item[0] in metadata):
        if (kept := names.setdefault(source, name)) == name:
            continue
        # Only the library's reader for PyTorch restores ties.
        if name != _FORMAT and metadata.get(name, kept if source.torch_dtype else None) == kept:
            metadata[name] = kept
        else:
            names[replace(source)] = name
    header: dict[str, object] = {_METADATA: metadata} if metadata else {}
    # Larger elements come first, so that all are aligned.
    stored, end = sorted(names, key=lambda source: -source.dtype.itemsize), 0
    for source in stored:
        if (type_name := source.torch_dtype or source.dtype.name) not in _CODES:
            raise BadArgument(f"safetensors cannot hold {names[source]!r}, of type {type_name}; save the value as .npz")
        offsets = end, (end := end + source.nbytes)
        header[names[source]] = {"dtype": _CODES[type_name], "shape": source.shape, "data_offsets": offsets}
    encoded = json.dumps(header, separators=(",", ":")).encode()
    encoded += b" " * (-len(encoded) % _LENGTH_BYTES)
    write(len(encoded).to_bytes(_LENGTH_BYTES, "little") + encoded)
    for source in stored:
        write_elements(
            replace(source, blocks=partial(_swapped, source)) if source.dtype.byteorder == ">" else source, write
        )


def _ties(tensors: Tensors) -> dict[str, str]:
    """`save_model` stores tied weights once, and maps their other names to that one among the user's metadata."""
    stored, metadata = tensors
    return {name: kept for name, kept in metadata.items() if kept in stored and name not in stored and name != _FORMAT}


def _swapped(source: BlockSource) -> Iterator[Block]:
    return ((index, block.byteswap()) for index, block in source.blocks())
