"""The stored form of a shared value, without a cluster."""

from typing import Any

import numpy as np

from weft.client.sharing.stored_form import Packer, Unpacker
from weft.client.sharing.values import node_of, root_of, value_of


def stored(value: Any, *, allow_pickle: bool = False) -> bytes:
    packer, content = Packer(node_of, allow_pickle=allow_pickle), bytearray()
    size_bytes, produce = packer.finish(root_of(value, packer))
    produce(lambda piece: content.extend(piece.data))
    assert len(content) == size_bytes
    return bytes(content)


def loaded(content: bytes, *, allow_pickle: bool = False) -> Any:
    read_only = np.frombuffer(content, np.uint8)
    writable = read_only.copy()
    unpacker = Unpacker(read_only, lambda: writable, value_of, allow_pickle=allow_pickle)
    return unpacker.value(unpacker.root)
