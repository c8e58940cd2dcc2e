"""A Celestia namespace: the name under which a cluster's blobs are stored in blocks. Anyone can write to it.

It has 29 bytes: a version, which is 0, 18 zero bytes, and ten bytes to choose. The chain reserves the ten-byte values
up to 255.
"""

import hashlib
from typing import Final, NewType

from weft.model.errors import InvalidField

Namespace = NewType("Namespace", bytes)
NAMESPACE_BYTES: Final = 29
CHOSEN_BYTES: Final = 10
NO_NAMESPACE: Final = "00" * NAMESPACE_BYTES
"""The namespace in the storage API's quick start. The chain reserves it, so Weft takes it as "not chosen"."""
_RESERVED_MAX: Final = bytes(NAMESPACE_BYTES - 1) + b"\xff"


def parse_namespace(text: str, field: str = "namespace") -> Namespace:
    """Parse a namespace from 58 hex digits. Raises `InvalidField`."""
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != NAMESPACE_BYTES or len(text) != 2 * NAMESPACE_BYTES:
        raise InvalidField(f"{field} must be {2 * NAMESPACE_BYTES} hex digits", field=field)
    prefix_bytes = NAMESPACE_BYTES - CHOSEN_BYTES
    if raw[:prefix_bytes] != bytes(prefix_bytes):
        raise InvalidField(
            f"{field} must be {2 * prefix_bytes} zeros (version and padding) followed by {2 * CHOSEN_BYTES} digits of "
            "your choice: Celestia supports no other version",
            field=field,
        )
    if raw <= _RESERVED_MAX:
        raise InvalidField(f"{field} is in Celestia's reserved range, up to 00…ff", field=field)
    return Namespace(raw)


def derive_namespace(publisher: bytes) -> Namespace:
    """The namespace of a cluster that has not chosen one, derived from its publisher's public key."""
    chosen = hashlib.sha256(b"weft namespace" + publisher).digest()[:CHOSEN_BYTES]
    return Namespace(bytes(NAMESPACE_BYTES - CHOSEN_BYTES) + chosen)
