"""Writes and reads the arrays and tensors in a shared value block by block, without mapping it and without PyTorch."""

import math
from collections import OrderedDict
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.copying import read_selection
from weft.client.arrays.indexing import select
from weft.client.arrays.staging import Replaces, fill, staged
from weft.client.connection.session import Session
from weft.client.formats.blocks import BlockSource, Index, Shape, bytes_of, read_blocks
from weft.client.formats.element_types import descr_of, dtype_of
from weft.client.formats.location import check_shape
from weft.client.regions.array_link import ArrayLink
from weft.client.sharing.stored_form import HEAD_BYTES, Node, Packer, Unpacker, manifest_end
from weft.client.sharing.values import node_of, stored_value, value_of
from weft.model.array import ArrayDescription
from weft.model.errors import BadArgument
from weft.model.region import Replicas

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
        fill(link, name, [(source, source.dtype, len(head) + offset) for source, (offset, _) in parts.items()])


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
        blocks = partial(read_blocks, shape, dtype, partial(_read, link, unpacker.offset(part), shape))
        source = BlockSource(shape, dtype, blocks, type_name if is_tensor else None)
        return known.setdefault(repr(node), source) if source.nbytes else source

    return stored_value(head, lambda: head, outline, allow_pickle=False)


def with_metadata(sources: Mapping[str, BlockSource], metadata: dict[str, str]) -> Mapping[str, BlockSource]:
    """The form in which the tensors of a file are shared: an `OrderedDict` with the attribute `metadata`."""
    value = OrderedDict(sources)
    vars(value)["metadata"] = metadata
    return value


def _read(link: ArrayLink, first_byte: int, shape: Shape, index: Index, into: NDArray[Any]) -> None:
    read_selection(link, select((*index, ...), shape, into.itemsize, first_byte), bytes_of(into))
