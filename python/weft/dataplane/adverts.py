"""Registered memory of this process, and the adverts by which peers get access to a part of it."""

import operator
from types import TracebackType
from typing import Any, Final, Self

from weft import _native
from weft._native import Advert
from weft.model.durations import milliseconds_of
from weft.model.errors import BadArgument
from weft.model.sizes import format_size

ADVERT_MS: Final = 3_600_000
"""How long the right to access a buffer lasts if its owner does not say."""


class Registration:
    """Memory of this process, registered for remote access. As a context manager it releases the memory."""

    def __init__(self, endpoint: _native.Endpoint, number: int, size_bytes: int) -> None:
        self._endpoint = endpoint
        self._released = False
        self.number = number
        self.size_bytes = size_bytes

    def __repr__(self) -> str:
        return f"<Registration {self.number}, {'released' if self._released else format_size(self.size_bytes)}>"

    def advertise(
        self,
        offset: int = 0,
        size_bytes: int | None = None,
        *,
        writable: bool = True,
        ttl: float | None = None,
    ) -> Advert:
        """Return a signed memory descriptor that grants peers access to a range of the memory.

        `advert.encode()` serializes it. `weft.Advert(data)` restores it, and raises BadArgument for other bytes.

        Args:
            offset: Where the range starts, in bytes.
            size_bytes: Its length. Default: to the end of the memory.
            writable: Whether peers may also write.
            ttl: Seconds after which it expires. Default: one hour.

        Raises:
            OutOfRange: The range ends outside the memory.
            BadArgument: The range is empty or has a negative offset, or `writable` is set for read-only memory.
            UnknownHandle: The registration was released.

        >>> with weft.Endpoint() as endpoint, endpoint.register(bytearray(8192)) as memory:
        ...     data = memory.advertise(4096, writable=False).encode()
        >>> weft.Advert(data).size_bytes
        4096
        """
        # An offset beyond the end leaves no rest. A size of 1 makes the engine report the range and the size of the
        # memory.
        offset = whole("offset", offset)
        size = max(self.size_bytes - offset, 1) if size_bytes is None else whole("size_bytes", size_bytes)
        if offset < 0 or size <= 0:
            raise BadArgument(
                f"{size} bytes at {offset} are not a valid range; offset must be at least 0, and size_bytes at least 1"
            )
        return self._endpoint.advertise(self.number, offset, size, writable, milliseconds_of(ttl, ADVERT_MS, "ttl"))

    def withdraw(self, advert: Advert) -> None:
        """Revoke a memory descriptor. When this returns, no peer uses it any more."""
        self._endpoint.withdraw(advert.buffer)

    def release(self) -> None:
        """Revoke all memory descriptors and release the memory. Calling it twice is harmless. Raises `Busy` while a
        peer still uses it.
        """
        if not self._released:
            self._endpoint.release(self.number)
            self._released = True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()


def whole(field: str, value: Any) -> int:
    """A whole number of any type. Raises `BadArgument`."""
    try:
        return operator.index(value)
    except TypeError:
        raise BadArgument(f"{field} must be an integer byte count, not {value!r}") from None
