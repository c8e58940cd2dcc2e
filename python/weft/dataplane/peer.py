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
        """Blocking read from `offset` of the remote memory into a buffer; returns the number of bytes."""
        self.write_now: Final = native.write_now
        """Blocking write of `data` at `offset` of the remote memory. The owner has the bytes when this returns."""
        self.readv_now: Final = native.readv_now
        """Vectored read of `(advert, offset, buffer)` items. Items of one advert share a request.

        After a failure, the buffers hold the bytes that had arrived.
        """
        self.writev_now: Final = native.writev_now
        """Vectored write. Nothing is written unless the owner accepts the descriptors of all parts."""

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
        timeout_ms: int | None = None,
    ) -> None:
        """Switch new transfers to this transport. Running ones finish on the old transport, and none fails.

        Raises the reason if that fails, and then nothing changes. `expected` is the record of the device that must
        answer.
        """
        record = None if expected is None else astuple(expected)
        self._native.take_way(
            transport, milliseconds_of(timeout, timeout_ms, CONNECT_MS_MAX, "timeout"), expected=record
        )

    def retry_transport(self, timeout_ms: int | None = None, *, timeout: float | None = None) -> bool:
        """Retry the preferred transport after a failure. Returns whether it is used now."""
        return self._native.retry_way(milliseconds_of(timeout, timeout_ms, CONNECT_MS_MAX, "timeout"))

    # Programs written for commit 6c64263 may call these by their earlier names.
    take_way = switch_transport
    retry_way = retry_transport

    def read(
        self, advert: Advert, into: Any, *, offset: int = 0, timeout: float | None = None, timeout_ms: int | None = None
    ) -> Transfer:
        """Asynchronous `read_now`."""
        return Transfer(self._native.post(advert, into, offset, timeout_in_ms(timeout, timeout_ms), writes=False))

    def write(
        self, advert: Advert, data: Any, *, offset: int = 0, timeout: float | None = None, timeout_ms: int | None = None
    ) -> Transfer:
        """Asynchronous `write_now`. `data` must not change until the transfer completes."""
        return Transfer(self._native.post(advert, data, offset, timeout_in_ms(timeout, timeout_ms), writes=True))

    def readv(self, items: Iterable[Item], *, timeout: float | None = None, timeout_ms: int | None = None) -> Transfer:
        """Asynchronous `readv_now`."""
        return Transfer(self._native.post_vector(items, timeout_in_ms(timeout, timeout_ms), writes=False))

    def writev(self, items: Iterable[Item], *, timeout: float | None = None, timeout_ms: int | None = None) -> Transfer:
        """Asynchronous `writev_now`."""
        return Transfer(self._native.post_vector(items, timeout_in_ms(timeout, timeout_ms), writes=True))

    def send(self, data: Any, *, tag: int = 0, timeout: float | None = None, timeout_ms: int | None = None) -> Transfer:
        """Send data to the peer's `recv` with the same `tag`; completes when the peer has received it."""
        return Transfer(self._native.send(tag, data, timeout_in_ms(timeout, timeout_ms)))

    def recv(self, into: Any, *, tag: int = 0, timeout: float | None = None, timeout_ms: int | None = None) -> Transfer:
        """Receive the peer's next send with this `tag`; the result is the number of bytes."""
        return Transfer(self._native.receive(tag, into, timeout_in_ms(timeout, timeout_ms)))

    def ask(self, topic: int, question: Any, *, timeout: float | None = None, timeout_ms: int | None = None) -> bytes:
        """Send a request and wait for the response. It is never retried.

        Raises the peer's refusal, and connection errors.
        """
        return self._native.ask(topic, question, timeout_in_ms(timeout, timeout_ms))

    def notify(
        self, name: bytes, content: Any = b"", *, timeout: float | None = None, timeout_ms: int | None = None
    ) -> Transfer:
        """Send a notification. It is done once the peer has it, and arrives after every write that was done before."""
        return Transfer(self._native.notify(name, content, timeout_in_ms(timeout, timeout_ms)))

    def close(self) -> None:
        """Close the connection; in-flight transfers fail with `Closed`."""
        self._native.close()


def proximity_of(facts: tuple[bool, bool, bool, bool]) -> Proximity:
    """Convert the native core's facts about two connected processes."""
    same_machine, same_user, answers_here, answers_there = facts
    return Proximity(
        same_machine=same_machine, same_user=same_user, answers_here=answers_here, answers_there=answers_there
    )
