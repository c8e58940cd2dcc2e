"""TLS on a connection whose first bytes were already read, so that one port serves both HTTP and HTTPS.

asyncio's `start_tls` cannot take such bytes, and keeps 256 KiB for each connection; a coordinator has many.
"""

import asyncio
import ssl
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

HANDSHAKE_RECORD: Final = b"\x16"
"""The first byte that a TLS client sends. No HTTP method begins with it."""
_RECORD_BYTES_MAX: Final = 16_384


class TlsLayer(asyncio.Transport):
    """Takes the place of a transport for writing. Its owner passes what arrives through `decrypt`."""

    def __init__(self, transport: asyncio.Transport, context: ssl.SSLContext) -> None:
        self._transport = transport
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)

    def decrypt(self, data: bytes) -> bytes:
        """Continue the handshake, and return what the complete records hold. Invalid ones close the connection."""
        parts: list[bytes] = []
        for piece in _pieces(data):
            self._incoming.write(piece)
            if not self._read_records(parts):
                self.close()
                return b""
        self._flush()
        return b"".join(parts)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        records = []
        try:
            for piece in _pieces(data):
                self._tls.write(piece)
                records.append(self._outgoing.read())
        except ssl.SSLError:
            # An error is being sent to a client that never finished its handshake.
            self.abort()
        if not self.is_closing():
            self._transport.write(b"".join(records))

    def write_eof(self) -> None:
        if not self.is_closing():
            self._say_goodbye()
            self._transport.write_eof()

    def close(self) -> None:
        self._say_goodbye()
        self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._transport.get_extra_info(name, default)

    def _read_records(self, parts: list[bytes]) -> bool:
        """Append the content of the complete records. Returns False if the connection has ended or is invalid."""
        try:
            while part := self._tls.read(_RECORD_BYTES_MAX):
                parts.append(part)
        except ssl.SSLError as error:
            return isinstance(error, ssl.SSLWantReadError)
        return False

    def _say_goodbye(self) -> None:
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._flush()

    def _flush(self) -> None:
        if (records := self._outgoing.read()) and not self.is_closing():
            self._transport.write(records)


def _pieces(data: bytes | bytearray | memoryview) -> Iterator[memoryview]:
    """OpenSSL's buffers never shrink, so they get a record's worth at a time."""
    view = memoryview(data)
    return (view[start : start + _RECORD_BYTES_MAX] for start in range(0, len(view), _RECORD_BYTES_MAX))
