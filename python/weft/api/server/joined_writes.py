"""Sends the head and the body of a small response in one write.

uvicorn writes them separately. That costs a second packet and TLS record, and wakes the client twice.
"""

import asyncio
import weakref
from typing import Final, override

from uvicorn.protocols.http.httptools_impl import RequestResponseCycle

_BODY_BYTES_MAX: Final = 16 << 10
"""One TLS record. A larger body is not worth copying."""


class JoinedWrites(asyncio.Transport):
    """The transport of one response. It holds the head back if that announces a small body."""

    def __init__(self, cycle: RequestResponseCycle) -> None:
        # A reference cycle would keep the request's body until the next garbage collection.
        self._cycle = weakref.proxy(cycle)
        self._transport = cycle.transport
        self._may_hold = cycle.scope["method"] != "HEAD"
        self._head = b""

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._may_hold and 0 < self._cycle.expected_content_length <= _BODY_BYTES_MAX:
            self._head = bytes(data)
        else:
            self._transport.write(self._head + data if self._head else data)
            self._head = b""
        # "100 Continue" comes before the head.
        self._may_hold &= not self._cycle.response_started

    @override
    def close(self) -> None:
        self._transport.close()

    @override
    def is_closing(self) -> bool:
        return self._transport.is_closing()
