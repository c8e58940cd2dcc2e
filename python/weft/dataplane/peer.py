"""`Peer`: the connection of an endpoint to another one."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec.structs import astuple

from weft import _native
from weft._native import Advert
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transfer import Transfer
from weft.dataplane.transport_selection import Proximity
from weft.model.constants import CONNECT_MS_MAX
from weft.model.durations import milliseconds_of, timeout_in_ms
from weft.runtime.closing import Closeable

Item = tuple[Advert, int, Any]
"""A part of a vector: an advert, an offset in it, and the local buffer."""


class Peer(Closeable):
    """A connection to another endpoint. Threads may share it. As a context manager it closes the connection."""

    def __init__(self, native: _native.Peer) -> None:
        self._native = native
        # These are the engine's own methods, because a Python frame around them would take a third of a microsecond.
        self.read_now: Final = native.read_now
        """`read_now(advert, into, *, offset=0, timeout=None)` reads remote memory, and returns the byte count.

        It blocks, and has the lowest latency.

        Args:
            advert: The descriptor of the remote memory.
            into: A writable, contiguous buffer to fill.
            offset: Where to start in the advert's range, in bytes.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            OutOfRange: A range is outside its advert.
            BadArgument: The buffer is read-only or not contiguous.
            GrantExpired: The advert has expired.
            ExtentLost: The advert was revoked, or the peer has restarted.
            TimedOut: The deadline has passed.
            Closed: The connection was closed.

        >>> into = bytearray(3)
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other, owner.register(bytearray(b"abcdef")) as memory:
        ...     other.connect(owner.metadata).read_now(memory.advertise(), into, offset=2), into
        (3, bytearray(b'cde'))
        """
        self.write_now: Final = native.write_now
        """`write_now(advert, data, *, offset=0, timeout=None)` is a blocking `write`, and returns the byte count.

        The owner has the bytes when this returns. It raises the errors of `write` and of its transfer.
        """
        self.readv_now: Final = native.readv_now
        """`readv_now(items, *, timeout=None)` is a vectored `read_now`, and returns the total byte count.

        Items of one advert share a request. After a failure, the buffers hold the bytes that had arrived.

        Args:
            items: Tuples of an advert, an offset in it, and a buffer to fill.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            OutOfRange: A range is outside its advert.
            BadArgument: An item is malformed, or its buffer is read-only or not contiguous.
            GrantExpired: The advert has expired.
            ExtentLost: The advert was revoked, or the peer has restarted.
            TimedOut: The deadline has passed.
            Closed: The connection was closed.

        >>> first, last = bytearray(2), bytearray(2)
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other, owner.register(bytearray(b"abcdef")) as memory:
        ...     advert = memory.advertise()
        ...     other.connect(owner.metadata).readv_now([(advert, 0, first), (advert, 4, last)]), first + last
        (4, bytearray(b'abef'))
        """
        self.writev_now: Final = native.writev_now
        """`writev_now(items, *, timeout=None)` is a vectored `write_now` of `(advert, offset, buffer)` items.

        Nothing is written unless the owner accepts the descriptors of all parts.
        """

    def __repr__(self) -> str:
        return f"<Peer {self.name!r}, {'closed' if self.is_closed else f'by {self.transport}'}>"

    @property
    def name(self) -> str:
        """The peer's authenticated name."""
        return self._native.name

    @property
    def incarnation(self) -> int:
        """The instance ID of the peer's process, which changes when it restarts."""
        return self._native.incarnation

    @property
    def address(self) -> tuple[str, int]:
        """The address that the peer listens on."""
        return self._native.host, self._native.port

    @property
    def transport(self) -> str:
        """The transport used by the most recent data connection."""
        return self._native.transport

    @property
    def wanted(self) -> str:
        """The preferred transport; TCP is the fallback."""
        return self._native.wanted

    @property
    def trouble(self) -> str | None:
        """Why the preferred transport last failed; None while it works."""
        return self._native.trouble

    @property
    def moved_bytes(self) -> dict[str, int]:
        """The bytes transferred, per transport."""
        return self._native.moved_bytes

    @property
    def meeting(self) -> Proximity:
        """Whether the peer is on the same machine and runs as the same user, from the handshake."""
        return proximity_of(self._native.facts())

    @property
    def is_closed(self) -> bool:
        """Whether the connection is closed."""
        return self._native.is_closed

    def switch_transport(
        self,
        transport: str,
        *,
        expected: RdmaRecord | None = None,
        timeout: float | None = None,
    ) -> None:
        """Switch new transfers to this transport. Running ones finish on the old transport, and none fails.

        Raises the reason if that fails, and then nothing changes. `expected` is the record of the device that must
        answer.
        """
        record = None if expected is None else astuple(expected)
        self._native.take_way(transport, milliseconds_of(timeout, CONNECT_MS_MAX, "timeout"), expected=record)

    def retry_transport(self, *, timeout: float | None = None) -> bool:
        """Retry the preferred transport after a failure. Returns whether it is used now."""
        return self._native.retry_way(milliseconds_of(timeout, CONNECT_MS_MAX, "timeout"))

    def read(self, advert: Advert, into: Any, *, offset: int = 0, timeout: float | None = None) -> Transfer:
        """Start reading remote memory, and return the `Transfer`. It fails with the remote errors of `read_now`.

        Args:
            advert: The descriptor of the remote memory.
            into: A writable, contiguous buffer to fill.
            offset: Where to start in the advert's range, in bytes.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            OutOfRange: A range is outside its advert.
            BadArgument: The buffer is read-only or not contiguous.
            Closed: The connection was closed.

        >>> into = bytearray(3)
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other, owner.register(bytearray(b"abcdef")) as memory:
        ...     other.connect(owner.metadata).read(memory.advertise(), into).wait(), into
        (3, bytearray(b'abc'))
        """
        return Transfer(self._native.post(advert, into, offset, timeout_in_ms(timeout), writes=False))

    def write(self, advert: Advert, data: Any, *, offset: int = 0, timeout: float | None = None) -> Transfer:
        """Start writing remote memory, and return the `Transfer`. It fails with the remote errors of `read_now`.

        Args:
            advert: The descriptor of the remote memory.
            data: A contiguous buffer. It must not change until the transfer completes.
            offset: Where to start in the advert's range, in bytes.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            OutOfRange: A range is outside its advert.
            ReadOnly: The advert does not allow writes.
            BadArgument: `data` is not a contiguous buffer.
            Closed: The connection was closed.

        >>> buffer = bytearray(b"abcdef")
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other, owner.register(buffer) as memory:
        ...     other.connect(owner.metadata).write(memory.advertise(), b"XY", offset=2).wait(), buffer
        (2, bytearray(b'abXYef'))
        """
        return Transfer(self._native.post(advert, data, offset, timeout_in_ms(timeout), writes=True))

    def readv(self, items: Iterable[Item], *, timeout: float | None = None) -> Transfer:
        """Asynchronous `readv_now`."""
        return Transfer(self._native.post_vector(items, timeout_in_ms(timeout), writes=False))

    def writev(self, items: Iterable[Item], *, timeout: float | None = None) -> Transfer:
        """Asynchronous `writev_now`."""
        return Transfer(self._native.post_vector(items, timeout_in_ms(timeout), writes=True))

    def send(self, data: Any, *, tag: int = 0, timeout: float | None = None) -> Transfer:
        """Start sending data to the peer's `recv`. The `Transfer` completes when the peer has received it.

        Args:
            data: A contiguous buffer. It must not change until the transfer completes.
            tag: Only a receive with the same tag matches.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            BadArgument: `data` is not a contiguous buffer.
            Closed: The connection was closed.
            TooLarge: The receive's buffer is smaller. The transfer raises this.
            TimedOut: No receive was posted in time. The transfer raises this.

        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     sending = other.connect(owner.metadata).send(b"abc", tag=7)
        ...     owner.accept(timeout=10).recv(bytearray(3), tag=7).wait(), sending.wait()
        (3, 3)
        """
        return Transfer(self._native.send(tag, data, timeout_in_ms(timeout)))

    def recv(self, into: Any, *, tag: int = 0, timeout: float | None = None) -> Transfer:
        """Post a receive for the peer's next `send`. The result of the `Transfer` is the number of bytes.

        Args:
            into: A writable, contiguous buffer, at least as large as the data.
            tag: Only a send with the same tag matches.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            BadArgument: The buffer is read-only or not contiguous.
            Closed: The connection was closed.
            TimedOut: Nothing was sent in time. The transfer raises this.

        >>> into = bytearray(100)
        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     sending = other.connect(owner.metadata).send(b"abc")
        ...     into[: owner.accept(timeout=10).recv(into).wait()]
        bytearray(b'abc')
        """
        return Transfer(self._native.receive(tag, into, timeout_in_ms(timeout)))

    def ask(self, topic: int, question: Any, *, timeout: float | None = None) -> bytes:
        """Send a request and wait for the response. It is never retried.

        Raises the peer's refusal, and connection errors.
        """
        return self._native.ask(topic, question, timeout_in_ms(timeout))

    def notify(self, name: bytes, content: Any = b"", *, timeout: float | None = None) -> Transfer:
        """Send a notification. It is done once the peer has it, and arrives after every write that was done before.

        Args:
            name: At most 255 bytes.
            content: A buffer of at most 64 MiB.
            timeout: The deadline in seconds. Default: 30, plus 1 for every 10 MB.

        Raises:
            TooLarge: The name or the content is too long.
            Closed: The connection was closed.

        >>> with weft.Endpoint() as owner, weft.Endpoint() as other:
        ...     sent = other.connect(owner.metadata).notify(b"done").wait()
        ...     owner.notifications(timeout=10)[0].name
        b'done'
        """
        return Transfer(self._native.notify(name, content, timeout_in_ms(timeout)))

    def close(self) -> None:
        """Close the connection; in-flight transfers fail with `Closed`."""
        self._native.close()


def proximity_of(facts: tuple[bool, bool, bool, bool]) -> Proximity:
    """Convert the native core's facts about two connected processes."""
    same_machine, same_user, answers_here, answers_there = facts
    return Proximity(
        same_machine=same_machine, same_user=same_user, answers_here=answers_here, answers_there=answers_there
    )
