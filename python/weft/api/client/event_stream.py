"""Parses the coordinator's event stream, without I/O, and remembers the position to continue from.

When a stream breaks, the next request starts after the last event seen. So the reader gets every event exactly once,
however often the connection ended.
"""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from weft.api.client.call import ApiCall, as_request, refusal
from weft.api.client.interfaces import Request, Response
from weft.api.client.type_info import prepared
from weft.api.events import WATCH_QUIET_MS, EventInfo, decode_event
from weft.model.decoding import UNDECODABLE
from weft.model.errors import Failed, InvalidField, WeftError

FOLLOW_PAUSE_S: Final = 0.5
"""Before a client connects again that follows the events."""
QUIET_S: Final = 3 * WATCH_QUIET_MS / 1_000
"""A stream sends a sign of life every fifteen seconds. After three times that in silence it counts as dead."""
STREAM_BYTES_MAX: Final = 64 << 20
"""The longest single event. The layout of the largest region takes a few hundred kilobytes."""


class Outage:
    """Decides whether a reader reconnects. Time in which the log was idle or the reader busy does not count."""

    def __init__(self, timeout_s: float, now_s: float) -> None:
        self._timeout_s = timeout_s
        self._began_s: float | None = now_s

    def end(self) -> None:
        """Record that data has arrived."""
        self._began_s = None

    def tolerates(self, error: WeftError, now_s: float) -> bool:
        """Record a failure, and return whether to try again."""
        if self._began_s is None:
            self._began_s = now_s
        return error.temporary and now_s - self._began_s < self._timeout_s


class EventStream:
    """One reader's progress in the log."""

    def __init__(self, since: int | str = 0, *, follow: bool = True, token: str | None = None) -> None:
        self.since = str(since)
        self._follow = follow
        self._token = token
        self._rest = b""

    def request(self, request_id: str) -> Request:
        """The request for the log after the last event seen."""
        self._rest = b""
        query: dict[str, str | int] = {"from": self.since, "follow": int(self._follow)}
        call = ApiCall(operation="watch_events", reply=EventInfo, query=query, token=self._token)
        request = as_request(call, request_id)
        return msgspec.structs.replace(request, headers={**request.headers, "accept": "text/event-stream"})

    def check(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        """Raise the coordinator's refusal; `body` is then the whole answer."""
        if status != 200:
            raise refusal(Response(status=status, headers=headers, body=body))

    def feed(self, part: bytes) -> Iterator[EventInfo]:
        """Yield the events that are complete with this part of the stream, and keep the rest for the next part."""
        prepared(EventInfo)
        *blocks, self._rest = (self._rest + part).split(b"\n\n")
        if len(self._rest) > STREAM_BYTES_MAX:
            raise Failed("an event in the stream is not terminated; is that a Weft coordinator?")
        for block in blocks:
            fields = dict(line.split(b": ", 1) for line in block.split(b"\n") if b": " in line and line[:1] != b":")
            if b"data" not in fields:
                continue
            try:
                event = decode_event(fields[b"data"])
            except (*UNDECODABLE, InvalidField) as error:
                raise Failed("the stream contains an event unknown to this version of Weft") from error
            self.since = fields.get(b"id", b"").decode("latin-1") or self.since
            yield event
