"""Writes and reads the arrays and tensors in a shared value block by block, without mapping it and without PyTorch."""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.copying import read_selection
from weft.client.arrays.indexing import select
from weft.client.arrays.staging import Replaces, fill, staged
from weft.client.connection.session import Session
from weft.client.formats.blocks import Block, BlockSource, Index, Shape, bytes_of, read_blocks
from weft.client.formats.element_types import descr_of, dtype_of
from weft.client.formats.location import check_shape
from weft.client.regions.array_link import ArrayLink
from weft.client.sharing.small_parts import Group, SmallParts
from weft.client.sharing.stored_form import HEAD_BYTES, Bytes, Node, Packer, Unpacker, manifest_end
from weft.client.sharing.values import node_of, stored_value, value_of
from weft.model.array import ArrayDescription
from weft.model.errors import BadArgument
from weft.model.region import Replicas

_BYTE: Final = np.dtype(np.uint8)
_ARRAY_KINDS: Final = ("ndarray", "torch.Tensor")
_CONTAINER_KINDS: Final = ("plain", "dict", "OrderedDict", "state")


def store_arrays(
    session: Session, name: str, sources: Mapping[str, BlockSource], replicas: Replicas, replaces: Replaces
) -> None:
    """Publish a `dict` or an `OrderedDict` of arrays or tensors. A source that occurs twice is stored once."""
    parts: dict[BlockSource, list[int]] = {}

    def pack(value: Any, packer: Packer) -> Node:
        if not isinstance(value, BlockSource):
            return node_of(value, packer)
        part = parts[value] = packer.reserve(value.nbytes, value)
        if value.torch_dtype is not None:
            return ["torch.Tensor", value.torch_dtype, list(value.shape), part]
        return ["ndarray", descr_of(value.dtype), list(value.shape), part]

    packer = Packer(pack, allow_pickle=False)
    head = packer.head(packer.node(sources))
    description = ArrayDescription(label=type(sources).__name__, shape=())
    with staged(session, name, len(head) + packer.parts_bytes, description, replicas, replaces) as link:
        link.write((0, [], len(head)), 0, memoryview(head))
        fill(link, name, [(source, source.dtype, len(head) + offset) for source, offset in _grouped(parts)])


def _grouped(parts: Mapping[BlockSource, list[int]]) -> Iterator[tuple[BlockSource, int]]:
    """Each source with its offset, in order. A group of small ones becomes one array of bytes."""
    small = SmallParts()
    grouped = [(small.add(*part), source, part[0]) for source, part in parts.items()]
    for group, members in groupby(grouped, key=itemgetter(0)):
        placed = [(source, offset) for _, source, offset in members]
        if group is None:
            yield from placed
        else:
            yield BlockSource((group.end - group.start,), _BYTE, partial(_joined, group, placed)), group.start


def _joined(group: Group, members: Sequence[tuple[BlockSource, int]]) -> Iterator[Block]:
    content = np.zeros(group.end - group.start, _BYTE)
    for source, offset in members:
        elements = np.ndarray(source.shape, source.dtype, content, offset - group.start)
        for index, block in source.blocks():
            elements[index] = block
    yield (slice(0, len(content)),), content


def outline_of(link: ArrayLink, size_bytes: int) -> Any:
    """A shared value with a `BlockSource` for each array or tensor, and None for all but dicts and plain values.

    `size_bytes` is the size of its region. Raises BadArgument if it is damaged.
    """
    head = np.empty(HEAD_BYTES, np.uint8)
    link.read((0, [], len(head)), 0, head.data)
    if (end := manifest_end(head)) > size_bytes:
        raise BadArgument("this value cannot be read (its manifest is longer than its region); share it again")
    head = np.empty(end, np.uint8)
    link.read((0, [], len(head)), 0, head.data)
    known: dict[str, BlockSource] = {}
    small, content_of = SmallParts(), lru_cache(1)(partial(_read_group, link))

    def outline(node: Node, unpacker: Unpacker) -> Any:
        kind, *arguments = node
        if kind == "state" and arguments[1][0] != "OrderedDict":
            return outline(arguments[1], unpacker)
        if kind not in _ARRAY_KINDS:
            return value_of(node, unpacker) if kind in _CONTAINER_KINDS else None
        type_name, shape, part = arguments[0], tuple(arguments[1]), arguments[2]
        if not isinstance(type_name, str) or not all(type(number) is int for number in (*shape, *part)):
            raise ValueError("an array's description has a wrong type")
        check_shape(shape, 1)
        is_tensor = kind == "torch.Tensor"
        dtype = np.dtype(f"V{part[1] // max(1, math.prod(shape)) or 1}") if is_tensor else dtype_of(type_name)
        check_shape(shape, dtype.itemsize)
        if part[0] < 0 or math.prod(shape) * dtype.itemsize != part[1] or unpacker.offset(part) + part[1] > size_bytes:
            raise ValueError("an array does not fit its part")
        if (key := repr(node)) in known and part[1]:
            return known[key]
        offset = unpacker.offset(part)
        if part[1] and (group := small.add(offset, part[1])) is not None:
            blocks = partial(_block_in_group, content_of, group, offset, shape, dtype)
        else:
            blocks = partial(read_blocks, shape, dtype, partial(_read, link, offset, shape))
        source = known[key] = BlockSource(shape, dtype, blocks, type_name if is_tensor else None)
        return source

    return stored_value(head, lambda: head, outline, allow_pickle=False)


def with_metadata(sources: Mapping[str, BlockSource], metadata: dict[str, str]) -> Mapping[str, BlockSource]:
    """The form in which the tensors of a file are shared: an `OrderedDict` with the attribute `metadata`."""
    value = OrderedDict(sources)
    vars(value)["metadata"] = metadata
    return value


def _read_group(link: ArrayLink, group: Group) -> Bytes:
    content = np.empty(group.end - group.start, _BYTE)
    link.read((group.start, [], len(content)), 0, content.data)
    return content


def _block_in_group(
    content_of: Callable[[Group], Bytes], group: Group, offset: int, shape: Shape, dtype: np.dtype[Any]
) -> Iterator[Block]:
    elements: NDArray[Any] = np.ndarray(shape, dtype, content_of(group), offset - group.start)
    yield tuple(slice(0, length) for length in shape), elements


def _read(link: ArrayLink, first_byte: int, shape: Shape, index: Index, into: NDArray[Any]) -> None:
    read_selection(link, select((*index, ...), shape, into.itemsize, first_byte), bytes_of(into))
