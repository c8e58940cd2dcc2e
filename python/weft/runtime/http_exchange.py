"""One HTTP/1.1 request and its response as bytes, without I/O."""

from typing import Final

import httptools

from weft.runtime.httpx_import import httpx

IDLE_S_MAX: Final = 5.0
"""As in httpx. Servers and proxies keep an idle connection for longer, so they seldom close one under a request."""
_HEAD_BYTES_MAX: Final = 256 << 10
"""Far more than any server's headers. It keeps another kind of server from filling the memory."""


def encode_request(request: httpx.Request) -> bytes:
    """The bytes of a request whose body is in memory."""
    lines = [b"%s %s HTTP/1.1" % (request.method.encode(), request.url.raw_path), *map(b": ".join, request.headers.raw)]
    head = b"\r\n".join(lines)
    if not head.count(b"\r") == head.count(b"\n") == len(lines) - 1:
        raise httpx.LocalProtocolError("a header has a line break")
    return b"%s\r\n\r\n%s" % (head, request.content)


class ResponseParser:
    """Collects one response. The methods `on_…` are httptools' callbacks."""

    def __init__(self) -> None:
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)
        self._status = 0
        self._headers: list[tuple[bytes, bytes]] = []
        self._body: list[bytes] = []
        self._received_bytes = 0
        self._is_complete = False
        self.keeps_connection = False
        """Whether the connection can carry another request."""

    def feed(self, data: bytes) -> httpx.Response | None:
        """Take the next bytes, or none at the end of the connection. Returns the response once it is complete."""
        assert self._parser is not None, "a parser is for one response"
        self._received_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            # httptools wraps whatever is raised in a callback, also by a signal handler, such as KeyboardInterrupt.
            raised = error.__context__ if isinstance(error, httptools.HttpParserCallbackError) else None
            if raised is not None and not isinstance(raised, httpx.RemoteProtocolError):
                raise raised from None
            self.keeps_connection = False
            if not self._is_complete:
                raise httpx.RemoteProtocolError(f"the response is not HTTP: {error}") from error
        if not self._status and self._received_bytes > _HEAD_BYTES_MAX:
            raise httpx.RemoteProtocolError(f"the response's headers have more than {_HEAD_BYTES_MAX} bytes")
        if not self._is_complete:
            if data:
                return None
            has_length = any(name.lower() in (b"content-length", b"transfer-encoding") for name, _ in self._headers)
            if has_length or not self._status:
                raise httpx.RemoteProtocolError("the connection closed before the end of the response")
        # The parser refers to this object, and the cycle would keep the body until the next garbage collection.
        self._parser = None
        return httpx.Response(self._status, headers=self._headers, stream=httpx.ByteStream(b"".join(self._body)))

    def on_message_begin(self) -> None:
        """Stop the parser at a second response, which no request has asked for."""
        if self._is_complete:
            raise httpx.RemoteProtocolError("a second response")

    def on_header(self, name: bytes, value: bytes) -> None:
        """Note a header, but not a trailer."""
        if not self._status:
            self._headers.append((name, value.rstrip()))

    def on_headers_complete(self) -> None:
        """Note the status, unless it is an interim one such as 103."""
        assert self._parser is not None, "it is the caller"
        if (status := self._parser.get_status_code()) >= 200:
            self._status = status
        else:
            self._headers.clear()

    def on_body(self, part: bytes) -> None:
        """Note a part of the body."""
        self._body.append(part)

    def on_message_complete(self) -> None:
        """Note the end of the response."""
        assert self._parser is not None, "it is the caller"
        if self._status:
            self._is_complete, self.keeps_connection = True, self._parser.should_keep_alive()
