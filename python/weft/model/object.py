"""An object: bytes that are named by their SHA-256, with copies on several nodes.

An object is placed, copied and repaired as a whole. Its name is the hash of its content, so every reader can check a
copy. Callers of the storage API may choose other names. Such an object is registered like any other, but Weft cannot
verify it, and therefore neither stores nor repairs it.
"""

import re
from typing import Final, NewType

import msgspec

from weft.model.constants import MIB
from weft.model.errors import InvalidField
from weft.model.ids import NodeId

REPLICA_COUNT: Final = 3
"""Copies of an object if the caller does not say."""
REPLICA_COUNT_MAX: Final = 1_024
"""Copies that a caller may ask for. This bounds an answer that names nodes, even in a large cluster."""
assert REPLICA_COUNT <= REPLICA_COUNT_MAX, "the default is allowed"
CHUNK_BYTES: Final = 16 * MIB
"""The unit in which large objects are staged and sent. It is part of the on-disk format."""
BLOCK_BYTES: Final = 64 << 10
"""The smallest part of an object that can be verified, and so the least that a read fetches. It is part of the on-disk
format. The digests add 0.05% to an object."""
assert CHUNK_BYTES % BLOCK_BYTES == 0, "no block crosses a chunk"

ObjectHash = NewType("ObjectHash", str)

_OBJECT_HASH = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
_CONTENT_HASH = re.compile(r"[0-9a-fA-F]{64}")

GONE_REASONS: Final = ("missing", "corrupt", "dropped", "marked")
"""Why a node no longer has a copy: it was not found, its bytes were wrong, it was deleted as planned, or a client
marked it missing."""


class StoredObject(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An object in the state. `replicas` are the nodes with a copy, in order of id.

    If `deleting` is set, readers no longer see the object. Its row stays until every node has deleted its copy. `left`
    are nodes that had a copy when they left the cluster, the latest last. Their copies do not count, but a node that
    returns can then be told that the object was deleted.
    """

    object_hash: ObjectHash
    size_bytes: int
    replicas_wanted: int
    replicas: tuple[NodeId, ...]
    registered_at_ms: int
    deleting: bool = False
    left: tuple[NodeId, ...] = ()


def parse_object_hash(value: str) -> ObjectHash:
    """Parse the name of an object. 64 hexadecimal digits are converted to lower case."""
    if _OBJECT_HASH.fullmatch(value) is None:
        raise InvalidField(
            "an object's hash must be 1 to 128 letters, digits, dots, dashes, colons or underscores", field="hash"
        )
    return ObjectHash(value.lower()) if _CONTENT_HASH.fullmatch(value) else ObjectHash(value)


def is_content_hash(object_hash: ObjectHash) -> bool:
    """Whether the name is a SHA-256, so that copies can be verified."""
    return _CONTENT_HASH.fullmatch(object_hash) is not None


def chunk_count(size_bytes: int) -> int:
    """The number of chunks of an object. An empty object has none."""
    return -(-size_bytes // CHUNK_BYTES)


def block_count(size_bytes: int) -> int:
    """The number of blocks of an object."""
    return -(-size_bytes // BLOCK_BYTES)


def chunk_size(size_bytes: int, index: int) -> int:
    """The size of a chunk. Only the last one can be shorter than `CHUNK_BYTES`."""
    return min(CHUNK_BYTES, size_bytes - index * CHUNK_BYTES)
