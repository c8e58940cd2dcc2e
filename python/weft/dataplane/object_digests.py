"""The digests that verify a part of an object: the SHA-256 of each block, one after the other.

Objects that were stored by 0.5.0 or earlier have one digest for each chunk instead.
"""

import hashlib
from typing import Final

from weft.model.object import BLOCK_BYTES

DIGEST_BYTES: Final = 32


def block_digests(part: memoryview) -> bytes:
    """The digests of a part that begins at a block."""
    starts = range(0, len(part), BLOCK_BYTES)
    return b"".join(hashlib.sha256(part[start : start + BLOCK_BYTES]).digest() for start in starts)


def matches(part: memoryview, digests: bytes) -> bool:
    """Whether a part has these digests: those of its blocks, or a single one for all of it."""
    return digests == (hashlib.sha256(part).digest() if len(digests) == DIGEST_BYTES else block_digests(part))
