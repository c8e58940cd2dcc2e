"""Items: 64 bytes with which programs written for uccl hand over the right to access a range of memory.

The fields are address u64, size u32, key u32, count u32, number u32, index u64, and a tail of 32 bytes. A receiver may
narrow an item by changing address and size. The key holds the lower half of the range's original address, so the offset
stays known. Number and count hold the expiry and the right to write, index is the buffer, and the tail is the owner's
authentication code.

A 32-bit size cannot describe a range of 4 GiB or more. Its item has the largest size value, and the free bits of count
hold the next part of the address. The owner knows where the range ends, and checks.
"""

import struct
from typing import Final

from weft.dataplane.endpoint import Advert, Peer
from weft.model.errors import BadArgument

ITEM_BYTES: Final = 64
_ITEM: Final = struct.Struct("<QIIIIQ32s")
_LOW: Final = 2**32 - 1
_SIZE_OPEN: Final = _LOW
_ADDRESS: Final = 2**53 - 1
"""The address bits that an item can hold: more than any address uses."""
_COUNT_ADDRESS_SHIFT: Final = 11
"""Layout of `count`: one bit for the right to write, ten for milliseconds, then address bits from 32 on for a large
range.
"""
# The wire format of grants and adverts; see docs/internals/wire.md. A buffer's region is named by its number; its
# holder is empty.
_GRANT: Final = struct.Struct("<4sBBH16sQQHH")
_ADVERT: Final = struct.Struct("<4sIQQQHH")


def pack_item(advert: Advert, address: int, size: int) -> bytes:
    """Build the item of an advert whose range begins at `address`."""
    ends_ms = struct.unpack_from("<Q", advert.grant, 32)[0]
    is_open = size >= _SIZE_OPEN
    above = (address & _ADDRESS) >> 32 if is_open else 0
    count = above << _COUNT_ADDRESS_SHIFT | (ends_ms % 1_000) << 1 | advert.writable
    size_field = _SIZE_OPEN if is_open else size
    return _ITEM.pack(address, size_field, address & _LOW, count, ends_ms // 1_000, advert.buffer, advert.grant[-32:])


def advert_of(item: bytes, peer: Peer, cluster_id: bytes) -> tuple[Advert, int, int]:
    """Reconstruct the advert from a peer's item, with the offset in its range and the largest allowed size."""
    if len(item) != ITEM_BYTES:
        raise BadArgument(f"an item has {ITEM_BYTES} bytes, this one {len(item)}")
    address, size, key, count, ends_s, buffer, tail = _ITEM.unpack(item)
    above = count >> _COUNT_ADDRESS_SHIFT
    if size == _SIZE_OPEN or above > 0:
        offset = (address - (above << 32 | key)) & _ADDRESS
        size = _ADDRESS - offset
    else:
        offset = (address - key) & _LOW
    writable, rest_ms = bool(count & 1), count >> 1 & (1 << (_COUNT_ADDRESS_SHIFT - 1)) - 1
    mode, rights = (2, 3) if writable else (1, 1)
    region = f"buffer-{buffer:016x}".encode()
    head = _GRANT.pack(b"WGR1", mode, rights, 0, cluster_id, 1, ends_s * 1_000 + rest_ms, len(region), 0)
    grant, owner = head + region + tail, peer.name.encode()
    fixed = _ADVERT.pack(b"WAD1", writable, buffer, peer.incarnation, offset + size, len(owner), len(grant))
    return Advert(fixed + owner + grant), offset, size


def update_item(item: bytes, address: int, size: int) -> bytes:
    """The same item for a part of its range."""
    _, _, *rest = _ITEM.unpack(item)
    return _ITEM.pack(address, min(size, _SIZE_OPEN), *rest)


def is_part(item: bytes, whole: bytes, size: int) -> bool:
    """Whether an item names a part of the range of `size` bytes for which `whole` was made."""
    (address, size_field, *_, buffer, tail), (begin, *_, known_buffer, known_tail) = (
        _ITEM.unpack(item),
        _ITEM.unpack(whole),
    )
    end = address + (size if size_field == _SIZE_OPEN else size_field)
    return (buffer, tail) == (known_buffer, known_tail) and begin <= address and end <= begin + size
