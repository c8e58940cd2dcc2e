"""A grant: a signed token for access to a region's memory, which a lender can check on its own.

The coordinator makes it when an attachment opens, and the holder shows it to every lender of the region. To check it, a
lender needs only the cluster secret and the latest generation it knows. The Rust code reads the same format.

    0  "WGR1" | 4 u8 mode | 5 u8 rights | 6 u16 zero | 8 cluster id, 16 | 24 u64 generation | 32 u64 expires_at_ms
    40 u16 length of the region id | 42 u16 length of the holder | 44 region id | holder | HMAC-SHA256 of all before

All integers are little-endian. What if a grant is stolen? A stolen grant is useless without the cluster secret, because
lenders answer no client that lacks it. With the secret, it gives access until it expires or a newer generation fences
it off.
"""

import hashlib
import hmac
import struct
from typing import Final

import msgspec

from weft.model.attachment import Mode, Right
from weft.model.errors import GrantExpired, GrantForged
from weft.model.ids import CLUSTER_ID_BYTES, ClusterId, Generation, RegionId

MAGIC: Final = b"WGR1"
SEAL_BYTES: Final = 32
_HEAD: Final = struct.Struct("<4sBBH16sQQHH")
_MODES: Final = {Mode.READ: 1, Mode.EXCLUSIVE: 2, Mode.PRIVATE: 3, Mode.SHARED: 4}
_MODE_OF: Final = {number: mode for mode, number in _MODES.items()}


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a grant."""

    cluster_id: ClusterId
    region_id: RegionId
    generation: Generation
    mode: Mode
    rights: Right
    holder: str
    expires_at_ms: int


def grant_key(secret: bytes) -> bytes:
    """The key that seals grants. Each use of the secret has its own key, so that one cannot be used for another."""
    return _derive(secret, b"weft/1 grant")


def hello_key(secret: bytes) -> bytes:
    """The key with which a process proves to a peer that it belongs to the cluster."""
    return _derive(secret, b"weft/1 hello")


def http_token(secret: bytes) -> str:
    """The bearer token for HTTP, derived from the secret."""
    return _derive(secret, b"weft/1 http").hex()


def read_only_token(token: str) -> str:
    """A token that can only view the cluster, and is valid as long as the one that it is derived from."""
    return _derive(token.encode(), b"weft/1 read-only").hex()


def mint(grant: Grant, key: bytes) -> bytes:
    """The sealed bytes of a grant."""
    region_id, holder = grant.region_id.encode(), grant.holder.encode()
    head = _HEAD.pack(
        MAGIC,
        _MODES[grant.mode],
        int(grant.rights),
        0,
        grant.cluster_id,
        grant.generation,
        grant.expires_at_ms,
        len(region_id),
        len(holder),
    )
    body = head + region_id + holder
    return body + hmac.digest(key, body, hashlib.sha256)


def verify(sealed: bytes, key: bytes, now_ms: int) -> Grant:
    """Decode a grant after checking its seal, its format and its time.

    Raises `GrantForged` if the seal or the format is wrong, and `GrantExpired` if the time has passed.
    """
    if len(sealed) < _HEAD.size + SEAL_BYTES:
        raise GrantForged("the grant is too short")
    body, seal = sealed[:-SEAL_BYTES], sealed[-SEAL_BYTES:]
    if not hmac.compare_digest(hmac.digest(key, body, hashlib.sha256), seal):
        raise GrantForged("the grant is not signed by this cluster")
    magic, mode, rights, zero, cluster_id, generation, expires_at_ms, region_length, holder_length = _HEAD.unpack_from(
        body
    )
    region_end = _HEAD.size + region_length
    shape_holds = magic == MAGIC and zero == 0 and mode in _MODE_OF and len(body) == region_end + holder_length
    if not shape_holds or len(cluster_id) != CLUSTER_ID_BYTES:
        raise GrantForged("the grant's signature is valid, but this version does not support its format")
    if now_ms >= expires_at_ms:
        raise GrantExpired("the grant has expired; renew the attachment", expires_at_ms=expires_at_ms)
    return Grant(
        cluster_id=ClusterId(cluster_id),
        region_id=RegionId(body[_HEAD.size : region_end].decode()),
        generation=Generation(generation),
        mode=_MODE_OF[mode],
        rights=Right(rights),
        holder=body[region_end:].decode(),
        expires_at_ms=expires_at_ms,
    )


def _derive(secret: bytes, label: bytes) -> bytes:
    return hmac.digest(secret, label, hashlib.sha256)
