"""NumPy's `.npy` and `.npz` files. NumPy parses the headers; its own readers would load or map all elements."""

import io
import math
import os
import zipfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, nullcontext
from functools import partial
from typing import Any, BinaryIO, Final

import numpy as np
from numpy.lib.format import read_array_header_2_0, read_magic
from numpy.typing import NDArray

from weft.client.formats.blocks import (
    Block,
    BlockSource,
    Index,
    Shape,
    block_count,
    block_shape,
    bytes_of,
    prefetched,
    read_blocks,
)
from weft.client.formats.element_types import BAD_LITERAL, descr_of, import_types_in
from weft.client.formats.location import WriteOnlyFile, check_shape, check_size, read_bytes, read_exactly
from weft.client.objects.file_target import Write
from weft.model.array import ArrayDescription

_LENGTH_BYTES: Final = {(1, 0): 2, (2, 0): 4, (3, 0): 4}
HEADER_BYTES_MAX: Final = 1 << 16
_ENCRYPTED: Final = 1
"""A flag of a member of a ZIP archive."""
_COMPRESSIONS: Final = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
"""Those that NumPy writes. An LZMA stream can demand 4 GiB, and early Pythons 3.14 do not bound a read of any other."""

Opener = Callable[[], AbstractContextManager[Any]]


def read_npy(file: BinaryIO) -> BlockSource:
    """The array of a seekable file, which must stay open. Raises ValueError."""
    return _source(lambda: nullcontext(file), file.seek(0, os.SEEK_END), seeks=True)


def read_npz(file: BinaryIO) -> dict[str, BlockSource]:
    """The arrays of an archive, which must stay open. Raises ValueError."""
    try:
        archive = zipfile.ZipFile(file)
    except zipfile.BadZipFile:
        raise ValueError("the ZIP archive is truncated or damaged; copy it again") from None
    if any(member.flag_bits & _ENCRYPTED for member in archive.infolist()):
        raise ValueError("the ZIP archive is encrypted; extract it with its password")
    if not {"zarr.json", ".zarray", ".zgroup"}.isdisjoint(archive.namelist()):
        raise ValueError("it is a zarr store in a ZIP archive; extract it, or load the URL zip://::ARCHIVE")
    for name in archive.namelist():
        if name.endswith("data.pkl"):
            raise ValueError("it is a PyTorch checkpoint, which is a pickle; pass the result of torch.load to share()")
        if not name.endswith(".npy"):
            raise ValueError(f"the ZIP archive holds {name!r}, which is not a .npy file")
    if any(member.compress_type not in _COMPRESSIONS for member in archive.infolist()):
        raise ValueError(
            "the ZIP archive has a compression other than deflate, such as bzip2 or LZMA, which may take any amount "
            "of memory; extract it and load its .npy files, or write it with numpy.savez_compressed"
        )
    return {
        member.filename.removesuffix(".npy"): _source(partial(archive.open, member), member.file_size, seeks=False)
        for member in archive.infolist()
    }


def read_header(file: BinaryIO) -> tuple[Shape, bool, np.dtype[Any]]:
    """The shape, whether the order is Fortran's, and the dtype. The elements follow. Raises ValueError."""
    if (version := read_magic(file)) not in _LENGTH_BYTES:
        raise ValueError(f"its .npy version, {version[0]}.{version[1]}, is unknown; upgrade Weft")
    if (length := int.from_bytes(read_bytes(file, _LENGTH_BYTES[version]), "little")) > HEADER_BYTES_MAX:
        raise ValueError(f"its header has {length:,} bytes, and at most {HEADER_BYTES_MAX:,} are supported")
    text = read_bytes(file, length).decode("utf-8" if version == (3, 0) else "latin-1")
    import_types_in(text)
    # NumPy has no public reader for version 3, which differs from 2 only in its encoding.
    escaped = text.encode("ascii", "backslashreplace")
    header = len(escaped).to_bytes(4, "little") + escaped
    try:
        shape, is_fortran, dtype = read_array_header_2_0(io.BytesIO(header), max_header_size=len(escaped))
    except BAD_LITERAL as error:
        raise ValueError(f"its .npy header is invalid ({error}); copy it again") from None
    if dtype.hasobject:
        raise ValueError("it holds Python objects, which are pickled; convert them to a fixed-size dtype such as 'U32'")
    check_shape(shape, dtype.itemsize)
    return shape, is_fortran, dtype


def write_npy(source: BlockSource, write: Write) -> None:
    """Write an array whose blocks are in C order."""
    write(ArrayDescription(label="", shape=source.shape, descr=descr_of(source.dtype)).header())
    write_elements(source, write)


def write_npz(sources: Mapping[str, BlockSource], write: Write) -> None:
    """Write an uncompressed archive, as `numpy.savez` does."""
    with zipfile.ZipFile(WriteOnlyFile(write), "w") as archive:
        for name, source in sources.items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                write_npy(source, member.write)  # type: ignore[arg-type]


def write_elements(source: BlockSource, write: Write) -> None:
    """Write the bytes of each block while the next is read."""
    is_one_block = math.prod(source.shape) <= block_count(source.dtype)
    with nullcontext(source.blocks()) if is_one_block else closing(prefetched(source.blocks())) as blocks:
        for _, block in blocks:
            write(bytes_of(block).data)


def read_block(file: BinaryIO, first_byte: int, shape: Shape, index: Index, into: NDArray[Any]) -> None:
    """Read a block of the C-ordered array that begins at `first_byte`."""
    if into.shape == shape:
        file.seek(first_byte)
        read_exactly(file, into)
        return
    strides = [into.itemsize * math.prod(shape[axis + 1 :]) for axis in range(len(shape))]
    first_byte += sum(part.start * stride for part, stride in zip(index, strides, strict=True))
    outer_axes = max((axis for axis, length in enumerate(shape) if into.shape[axis] != length), default=0)
    for position in np.ndindex(into.shape[:outer_axes]):
        file.seek(first_byte + sum(step * stride for step, stride in zip(position, strides, strict=False)))
        read_exactly(file, into[(*position, ...)])


def _source(opener: Opener, size_bytes: int, *, seeks: bool) -> BlockSource:
    with opener() as file:
        file.seek(0)
        shape, is_fortran, dtype = read_header(file)
        first_byte = file.tell()
    check_size(size_bytes, first_byte + math.prod(shape) * dtype.itemsize)

    def blocks() -> Iterator[Block]:
        stored = shape[::-1] if is_fortran else shape
        with opener() as file:
            if seeks:
                tile = _transposed_tile(shape, block_count(dtype)) if is_fortran else None
                found = read_blocks(stored, dtype, partial(read_block, file, first_byte, stored), tile)
            else:
                found = _blocks_of_member(file, first_byte, stored, dtype)
            for index, block in found:
                yield (index[::-1], block.T) if is_fortran else (index, block)

    return BlockSource(shape, dtype, blocks)


def _blocks_of_member(file: BinaryIO, first_byte: int, shape: Shape, dtype: np.dtype[Any]) -> Iterator[Block]:
    """`zipfile` compares a member's checksum only if all of it is read, without a seek."""
    read_bytes(file, first_byte)
    yield from read_blocks(shape, dtype, lambda _, into: read_exactly(file, into))
    while file.read(io.DEFAULT_BUFFER_SIZE):
        pass


def _transposed_tile(shape: Shape, count: int) -> Shape:
    """The shape of blocks in a file of Fortran order. Their contiguous runs are long both there and in C order."""
    run_in_file = block_shape(shape[::-1], math.isqrt(count))[::-1]
    return block_shape(shape, count, run_in_file)[::-1]
