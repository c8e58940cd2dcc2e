"""An endpoint's address in bytes, to be handed to other processes by any channel.

Weft's format states its version and the address family, so it is unambiguous:

    0 "WEP"   3 version u8   4 family u8 (4 or 6)   5 port u16 big-endian   7 the address (4 or 16 bytes), the device

The uccl API's older format (address, port, length, device) implies the family by its length, and confuses some IPv6
addresses with IPv4. Weft reads it for compatibility, if only one reading fits, and never writes it.
"""

import ipaddress
from typing import Final, Self

from msgspec import Struct

from weft.model.errors import BadArgument

_MAGIC: Final = b"WEP"
_VERSION: Final = 1
_FIXED_BYTES: Final = 7
DEVICE_BYTES_MAX: Final = 64


class Metadata(Struct, frozen=True, kw_only=True):
    """An address, a port, and the device behind it ("" for none: CPU memory)."""

    host: str
    port: int
    device: str = ""

    def encode(self) -> bytes:
        """The bytes to hand over. Raises `BadArgument` for an invalid address."""
        try:
            address = ipaddress.ip_address(self.host)
        except ValueError as error:
            raise BadArgument(f"{self.host!r} is not an IP address; metadata cannot hold host names") from error
        device = self.device.encode()
        if not 0 < self.port < 65_536 or len(device) > DEVICE_BYTES_MAX:
            raise BadArgument(f"port {self.port} or device {self.device!r} cannot be in metadata")
        head = _MAGIC + bytes([_VERSION, address.version]) + self.port.to_bytes(2, "big")
        return head + address.packed + device

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Read the result of `encode`, or the uccl API's older format. Raises `BadArgument` for anything else."""
        if data[:3] != _MAGIC:
            return cls._decode_old(data)
        if len(data) < _FIXED_BYTES or data[3] != _VERSION:
            raise BadArgument(f"unsupported metadata version {(data[3] if len(data) > 3 else 'none')}")
        size = {4: 4, 6: 16}.get(data[4])
        if size is None or not _FIXED_BYTES + size <= len(data) <= _FIXED_BYTES + size + DEVICE_BYTES_MAX:
            raise BadArgument("metadata is truncated, too long, or has an unknown address family")
        address = ipaddress.ip_address(data[_FIXED_BYTES : _FIXED_BYTES + size])
        port = int.from_bytes(data[5:7], "big")
        return cls._checked(str(address), port, data[_FIXED_BYTES + size :])

    @classmethod
    def _decode_old(cls, data: bytes) -> Self:
        fitting = [size for size in (4, 16) if len(data) >= size + 3 and len(data) == size + 3 + data[size + 2]]
        if len(fitting) == 2:
            # Both readings fit. The device name is printable text in only one of them.
            fitting = [
                size for size in fitting if data[size + 3 :].isascii() and data[size + 3 :].decode().isprintable()
            ]
        if len(fitting) != 1:
            raise BadArgument(
                f"{len(data)} bytes are not an endpoint's metadata, or are ambiguous; pass its `metadata`"
            )
        size = fitting[0]
        address = ipaddress.ip_address(data[:size])
        return cls._checked(str(address), int.from_bytes(data[size : size + 2], "big"), data[size + 3 :])

    @classmethod
    def _checked(cls, host: str, port: int, device: bytes) -> Self:
        if port == 0:
            raise BadArgument("metadata names port 0, on which nothing can listen")
        try:
            return cls(host=host, port=port, device=device.decode())
        except UnicodeDecodeError as error:
            raise BadArgument("metadata names a device that is not text") from error
