"""An HTTP connection: uvicorn's, with limits on the size and duration of requests and on the number of connections.

    the head of a request        64 KiB and 128 headers, else 431; complete within 5 s, else 504
    an idle connection           75 s; if there are too many, the longest idle one is closed for a new one
    an answer                    the client must read some of it every 30 s

A connection counts as idle until its request is complete, and is never closed for another while that runs. Each node
always has a heartbeat waiting at the coordinator, so idle clients can never push out nodes, however many there are.
Bodies have their own limits (`weft.api.server.request`), and so have all buffers together
(`weft.api.server.held_bytes`).

What if a client continues to send after it was refused? Up to a MiB is read and dropped, so that the client gets to
reading the error. What if it offers another protocol, as Java's HttpClient offers HTTP/2? The offer is ignored. The
parser would skip the body of such a request, so its head is parsed again without the `Upgrade` header.
"""

import asyncio
import ssl
from typing import Any, Final

import httptools
import msgspec
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle

from weft.api.errors import Family, envelope, status_of
from weft.api.server.asgi import HEAD_BYTES, IS_OWN_USER
from weft.api.server.held_bytes import SMALL_BYTES_MAX, HeldBytes
from weft.api.server.joined_writes import JoinedWrites
from weft.api.server.tls_layer import HANDSHAKE_RECORD, TlsLayer
from weft.model.constants import KIB, REQUEST_MS_MAX
from weft.model.errors import HeadTooLarge, TimedOut, Unavailable, WeftError
from weft.runtime.local_user import is_own_user

HEAD_BYTES_MAX: Final = 64 * KIB
"""The largest head of a request: its first line and its headers. Most servers accept less. `api/route.py`
limits the body."""
HEADERS_MAX: Final = 128
"""Apache accepts 100. Each takes over a hundred bytes of memory, however short it is."""
PIPELINED_MAX: Final = 64
"""Requests that a client may send before it has the answer to an earlier one."""
CONNECTIONS_MAX: Final = 32_768
"""Open connections: enough for a heartbeat and another request from each of ten thousand nodes."""
WATCH_SEND_MS_MAX: Final = 30_000
"""A client that takes none of its answer for this long has stopped reading."""

_DROPPED_BYTES_MAX: Final = 1 << 20
"""How much of a refused request is still read. If the connection closed at once, the client might not see the error."""
_PIPELINED_BYTES: Final = 4 * KIB
"""The objects of a request that waits for its turn."""
_READ_S: Final = 0.01
"""By then a handler has taken its body, unless it wants none."""
_SURPLUS_S: Final = 0.5
"""How long a connection beyond the limit may take to begin TLS, so that it can read its refusal."""
_INVALID: Final = "Invalid HTTP request received."


class IdleConnections:
    """The connections without a running request, the longest idle first."""

    def __init__(self, connections_max: int = CONNECTIONS_MAX) -> None:
        self.connections_max = connections_max
        self._idle: dict[Connection, None] = {}

    def add(self, connection: "Connection") -> None:
        """Add a connection that has become idle."""
        self._idle[connection] = None

    def remove(self, connection: "Connection") -> None:
        """Remove a connection that has a request or was closed."""
        self._idle.pop(connection, None)

    def make_room(self) -> bool:
        """Close the longest idle connection; returns False if there was none."""
        if not self._idle:
            return False
        longest = next(iter(self._idle))
        self.remove(longest)
        if longest.transport.get_write_buffer_size():
            longest.evict()
        else:
            longest.transport.close()
        return True


class Connection(HttpToolsProtocol):
    """A connection. All those of a server share `idle` and `held`. With `tls`, the client may begin with TLS."""

    def __init__(
        self, *given: Any, idle: IdleConnections, held: HeldBytes, tls: ssl.SSLContext | None = None, **named: Any
    ) -> None:
        super().__init__(*given, **named)
        self.idle = idle
        self._held = held
        self._request_bytes = 0
        """Received for requests that are unfinished or wait for their turn."""
        self._offered_tls = tls
        self._tls: TlsLayer | None = None
        self._unparsed_bytes = 0
        """Received bytes that are not part of a parsed head or body yet."""
        self._chunk_bytes = 0
        self._is_in_head = False
        self._is_too_large = False
        self._is_surplus = False
        self._head_again: bytes | None = None
        """The head of a request that offers an upgrade, without the offer."""
        self._dropped_bytes = -1
        """Bytes received after a refusal; negative before one."""
        self._deadline: asyncio.TimerHandle | None = None
        self._unsent: tuple[asyncio.TimerHandle, int] | None = None
        self._is_own_user = False
        self._followed: list[RequestResponseCycle] = []
        """Requests behind which another one has been pipelined."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Wait for a request. If there are too many connections, close an idle one, or refuse this one."""
        super().connection_made(transport)
        if len(self.connections) > self.idle.connections_max and not self.idle.make_room():
            self._is_surplus = True
            self._deadline = self.loop.call_later(_SURPLUS_S if self._offered_tls else 0, self._refuse_surplus)
            return
        self.idle.add(self)
        self.timeout_keep_alive_task = self.loop.call_later(self.timeout_keep_alive, self.timeout_keep_alive_handler)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel all timers."""
        self.idle.remove(self)
        self._unset_keepalive_if_required()
        self._end_deadline()
        self.resume_writing()
        super().connection_lost(exc)
        # uvicorn tells only the last of pipelined requests.
        for cycle in self._followed:
            cycle.disconnected = True
            cycle.message_event.set()
        self._free_requests()
        self._request_bytes = 0
        self._held.set(self, 0)

    def evict(self) -> None:
        """Close at once, and free the buffers: many other connections may be read before `connection_lost`."""
        self.transport.abort()
        self._free_requests()

    def data_received(self, data: bytes) -> None:  # type: ignore[override]  # The event loop passes only bytes.
        """Parse received data, and refuse the request if it is too large."""
        if self._dropped_bytes >= 0:
            self._drop(data)
            return
        if self._offered_tls is not None and data.startswith(HANDSHAKE_RECORD):
            self.transport = self._tls = TlsLayer(self.transport, self._offered_tls)
            self.scheme = "https"
        self._offered_tls = None
        if not (self._is_idle and self._is_in_body):  # The rest of a body that was refused is dropped.
            self._request_bytes += len(data)
        if self._tls is not None:
            data = self._tls.decrypt(data)
        if self._is_surplus:
            if data:
                self._refuse_surplus()
            return
        self._chunk_bytes = len(data)
        self._unparsed_bytes += self._chunk_bytes
        self._unset_keepalive_if_required()
        self._parse(data)
        if self.transport.is_closing():
            self._watch_closing()
            return
        if self._dropped_bytes >= 0:
            return
        self._count_held()
        if self._unparsed_bytes > HEAD_BYTES_MAX or len(self.headers or ()) > HEADERS_MAX:
            if self._is_idle:
                self._refuse(_too_large())
            else:
                # This is a body's trailer or the next request's head. An error would end up inside the current answer.
                self.transport.close()
                self.headers.clear()
                self._watch_closing()
        elif self._deadline is None and (self._is_in_head or self._is_idle):
            self._deadline = self.loop.call_later(REQUEST_MS_MAX / 1_000, self._give_up)

    def on_message_begin(self) -> None:
        """Begin a request. Its first data is counted in `on_headers_complete`."""
        self._is_in_head, self._unparsed_bytes = True, 0
        super().on_message_begin()
        self.scope["state"][IS_OWN_USER] = self._check_user

    def on_headers_complete(self) -> None:
        """Check the size of the complete head, and start the request."""
        came_bytes = self._unparsed_bytes + self._chunk_bytes
        self._is_in_head, self._unparsed_bytes = False, 0
        self._end_deadline()
        # Most heads arrive in one small chunk and need not be measured exactly.
        size_bytes = self._head_size_bytes() if came_bytes > SMALL_BYTES_MAX else 0
        if size_bytes > HEAD_BYTES_MAX or len(self.headers) > HEADERS_MAX or len(self.pipeline) >= PIPELINED_MAX:
            # This stops the parser, and uvicorn then calls `send_400_response`.
            self._is_too_large = True
            raise _too_large()
        self.scope["state"][HEAD_BYTES] = size_bytes
        if self.parser.should_upgrade() and (method := self.parser.get_method()) != b"CONNECT":
            start = b"%b %b HTTP/%b\r\n" % (method, self.url, self.parser.get_http_version().encode())
            lines = [b"%b: %b\r\n" % header for header in self.headers if header[0] != b"upgrade"]
            self._head_again = b"".join([start, *lines, b"\r\n"])
            return
        if not self._is_idle:
            self._followed = [*(cycle for cycle in self._followed if not cycle.response_complete), self.cycle]
        super().on_headers_complete()
        self.cycle.transport = JoinedWrites(self.cycle)

    def on_body(self, body: bytes) -> None:
        """Take a part of the body."""
        self._unparsed_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """End a request."""
        self._unparsed_bytes = 0
        if self._head_again is not None:
            return
        if not self._is_idle:
            self.idle.remove(self)
        if not self.pipeline:
            self._request_bytes = 0
            if len(self.cycle.body) > SMALL_BYTES_MAX:
                self.loop.call_later(_READ_S, self._count_held)
        super().on_message_complete()

    def send_400_response(self, msg: str) -> None:
        """Refuse invalid data, or a head that is too large."""
        if self._is_too_large and not self._is_idle:
            self.evict()  # An error would take the place of an earlier request's answer.
        elif self._is_too_large:
            self._refuse(_too_large())
        else:
            super().send_400_response(msg)

    def on_response_complete(self) -> None:
        """Wait for the next request, or for the rest of a body that was not read."""
        super().on_response_complete()
        if self._is_idle and not self._is_in_head:
            self._forget_request()
        if self.transport.is_closing():
            self._watch_closing()
            return
        if not self._is_idle:
            return
        self.idle.add(self)
        if self.cycle.more_body and self._deadline is None:
            self._deadline = self.loop.call_later(REQUEST_MS_MAX / 1_000, self._give_up)

    def timeout_keep_alive_handler(self) -> None:
        """Close an idle connection. If the client has not read the last answer by now, it never will."""
        if self.transport.get_write_buffer_size():
            self.transport.abort()
        else:
            super().timeout_keep_alive_handler()

    def pause_writing(self) -> None:
        """Watch a client that reads its answer more slowly than it is written."""
        super().pause_writing()
        self._watch_sending()
        self._count_held()

    def resume_writing(self) -> None:
        """Stop watching a client that has caught up."""
        if self._unsent is not None:
            self._unsent[0].cancel()
            self._unsent = None
            self._count_held()
        super().resume_writing()

    @property
    def _is_idle(self) -> bool:
        """Whether no request is running."""
        return self.cycle is None or self.cycle.response_complete

    @property
    def _is_in_body(self) -> bool:
        return self.cycle is not None and self.cycle.more_body and not self._is_in_head

    def _count_held(self) -> None:
        unsent_bytes = 0 if self._unsent is None else self.transport.get_write_buffer_size()
        unread_bytes = 0 if self.cycle is None or self.cycle.more_body else len(self.cycle.body)
        self._held.set(self, self._request_bytes + len(self.pipeline) * _PIPELINED_BYTES + unread_bytes + unsent_bytes)

    def _forget_request(self) -> None:
        """Free a request that was answered. Its token stays, so that a rotation can close the connection."""
        cycle = self.cycle
        if cycle.scope["state"][HEAD_BYTES]:
            token = dict(self.headers).get(b"authorization", b"")[:SMALL_BYTES_MAX]
            self.url, self.headers[:] = b"", [(b"authorization", token)]
            cycle.scope["path"], cycle.scope["raw_path"], cycle.scope["query_string"] = "", b"", b""
        if self._request_bytes or cycle.body:
            self._request_bytes, self._followed, cycle.body = 0, [], cycle.body[:0]
            self._count_held()

    def _watch_closing(self) -> None:
        """Closing waits until the client has read everything, which it may never do."""
        if self in self.connections and self.transport.get_write_buffer_size():
            self.idle.add(self)
            if self._unsent is None:
                self._watch_sending()
                self._count_held()

    def _free_requests(self) -> None:
        """Free what no handler will read. The objects refer to each other, and would wait for the collector."""
        self.pipeline.clear()
        if self._is_in_head or self._is_too_large:
            self.headers.clear()
            self.url = b""
        if self.cycle is not None and (self.cycle.more_body or self.transport.is_closing()):
            self.cycle.disconnected = True  # Its handler must not take the rest for the whole body.
            self.cycle.body = self.cycle.body[:0]

    def _check_user(self) -> bool:
        """Whether the client is this process's user or root. The scope's address may come from a header instead."""
        if not self._is_own_user and self.client is not None and self.server is not None:
            self._is_own_user = is_own_user(self.client, (self.server[0], self.server[1] or 0))
        return self._is_own_user

    def _parse(self, data: bytes) -> None:
        while data:
            try:
                self.parser.feed_data(data)
                return
            except httptools.HttpParserError:
                if not self._is_too_large:
                    self.logger.warning(_INVALID)
                self.send_400_response(_INVALID)
                return
            except httptools.HttpParserUpgrade as upgrade:
                head, self._head_again = self._head_again, None
                if head is None:
                    return
                data = head + data[upgrade.args[0] :]
                self.parser = httptools.HttpRequestParser(self)

    def _head_size_bytes(self) -> int:
        return len(self.url) + sum(len(name) + len(value) + 4 for name, value in self.headers)

    def _watch_sending(self) -> None:
        """Close the connection if the client has read nothing since the last check."""
        left_bytes = self.transport.get_write_buffer_size()
        if self._unsent is not None and left_bytes >= self._unsent[1]:
            self.transport.abort()
            return
        timer = self.loop.call_later(WATCH_SEND_MS_MAX / 1_000, self._watch_sending)
        self._unsent = (timer, left_bytes)

    def _give_up(self) -> None:
        """Handle a request that did not arrive in time."""
        self._deadline = None
        if not self._is_idle:
            # The late data belongs to the next request. The current one is still being answered, so wait for that.
            self._deadline = self.loop.call_later(REQUEST_MS_MAX / 1_000, self._give_up)
        elif self._is_in_body:
            self.transport.close()
        else:
            self._refuse(TimedOut(f"the request did not arrive in {REQUEST_MS_MAX} ms"))

    def _end_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def _refuse_surplus(self) -> None:
        self._refuse(Unavailable(f"{len(self.connections)} connections are open", reason="connections"))

    def _refuse(self, error: WeftError) -> None:
        """Send an error without calling the app, and close the connection."""
        self.idle.remove(self)
        self._end_deadline()
        body = msgspec.json.encode(envelope(error, Family.WEFT))
        headers: list[tuple[bytes, Any]] = [
            *self.server_state.default_headers,
            (b"content-type", b"application/json"),
            (b"content-length", b"%d" % len(body)),
            (b"connection", b"close"),
        ]
        lines = [b"%b: %b\r\n" % header for header in headers]
        self.transport.write(b"".join([STATUS_LINE[status_of(error)], *lines, b"\r\n", body]))
        self.transport.write_eof()
        self._dropped_bytes = 0
        self._free_requests()
        self._deadline = self.loop.call_later(REQUEST_MS_MAX / 1_000, self.transport.abort)

    def _drop(self, data: bytes) -> None:
        self._dropped_bytes += len(data)
        if self._dropped_bytes > _DROPPED_BYTES_MAX:
            self.transport.close()


def _too_large() -> HeadTooLarge:
    return HeadTooLarge(
        f"the request headers exceed {HEAD_BYTES_MAX} bytes or {HEADERS_MAX} lines", limit_bytes=HEAD_BYTES_MAX
    )
