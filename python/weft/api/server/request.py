"""A decoded request, which handlers get, and the types that they can return."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl

import msgspec

from weft.api.errors import NO_SUCH_FIELD
from weft.api.server.asgi import Receive
from weft.api.server.field_choices import accepted_values
from weft.model.actor import ACTOR_HEADER, parse_actor
from weft.model.decoding import UNDECODABLE, check_nesting, decode_count
from weft.model.errors import BodyTooLarge, Disconnected, InvalidField, MalformedJson, TimedOut
from weft.model.ids import Cause, RequestId
from weft.model.patterns import words_for

AT_LEAST: Final = "at_least"
"""The query parameter that every read accepts."""

_NO_CHOICE: Final = "Invalid enum value"
_MATCHING: Final = "Expected `str` matching regex "
_OF_A_WHOLE_OBJECT: Final = {
    "Object missing required field `": "this field is required",
    "Object contains unknown field `": NO_SUCH_FIELD,
}
"""The decoder's messages that name an object instead of its field, and our messages about the field."""

Headers = Iterable[tuple[bytes, bytes]]


@dataclass(eq=False, repr=False, slots=True)
class Call:
    """One request. `request_id_given` says whether the caller chose the id, and so may repeat the request.

    `correlation_id` connects the log lines of related requests, and `identity` is the caller's name for the log.
    """

    request_id: RequestId
    request_id_given: bool
    path: Mapping[str, str]
    headers: Headers
    _receive: Receive
    correlation_id: str = ""
    identity: str = ""
    body: Any = None
    query: Any = None

    @property
    def cause(self) -> Cause:
        """The cause that this call's command has in the log."""
        return Cause(self.request_id, self.request_id_given, parse_actor(self.header(ACTOR_HEADER.encode())))

    def header(self, name: bytes) -> bytes | None:
        """A header by its lower-case name."""
        return next((value for key, value in self.headers if key == name), None)

    async def read(self, limit_bytes: int, ms_max: int) -> bytes:
        """Read the undecoded body, for a route whose body is not JSON. Raises `BodyTooLarge` or `TimedOut`."""
        return await read_body(self._receive, limit_bytes, ms_max)

    async def caller_left(self) -> None:
        """Return when the caller has closed its connection. Call it only after the body was read."""
        while (await self._receive())["type"] != "http.disconnect":
            pass


class Content(msgspec.Struct, frozen=True):
    """A reply that is not JSON, or JSON that is already encoded."""

    body: bytes
    media_type: bytes = b"application/json"


class Stream(msgspec.Struct, frozen=True):
    """A streamed reply: its parts are sent until they end, the caller leaves, or it stops reading."""

    parts: AsyncGenerator[bytes]
    media_type: bytes


Handler = Callable[[Call], Awaitable[Any]]


async def read_body(receive: Receive, limit_bytes: int, ms_max: int) -> bytes:
    """Read the whole body. Raises `BodyTooLarge` as soon as the limit is passed, and `TimedOut`.

    The limit is the route's `body_bytes_max`: `api/route.py` has the usual one.
    """
    reading = _read_all(receive, limit_bytes)
    try:
        waited = reading.send(None)
    except StopIteration as ended:
        # Most bodies have arrived already, so this needs no timer, which would cost more than reading the body.
        whole: bytes = ended.value
        return whole
    try:
        async with asyncio.timeout(ms_max / 1_000):
            return await _Suspended(reading, waited)
    except TimeoutError as error:
        raise TimedOut(f"the body did not arrive in {ms_max} ms") from error


class _Suspended:
    """The rest of a coroutine that was started with `send` and is now suspended. Awaiting this finishes it."""

    __slots__ = ("_coroutine", "_waited")

    def __init__(self, coroutine: Coroutine[Any, Any, bytes], waited: Any) -> None:
        self._coroutine = coroutine
        self._waited = waited

    def __await__(self) -> Generator[Any, Any, bytes]:
        try:
            while True:
                try:
                    value = yield self._waited
                except BaseException as error:
                    self._waited = self._coroutine.throw(error)
                else:
                    self._waited = self._coroutine.send(value)
        except StopIteration as ended:
            whole: bytes = ended.value
            return whole


async def _read_all(receive: Receive, limit_bytes: int) -> bytes:
    body = b""
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            raise Disconnected("the client disconnected before the request was complete")
        part: bytes = message.get("body", b"")
        if len(body) + len(part) > limit_bytes:
            raise BodyTooLarge(f"the request body exceeds {limit_bytes} bytes", limit_bytes=limit_bytes)
        body = body + part if body else part
        if not message.get("more_body"):
            return body


def decode_body(decoder: msgspec.json.Decoder[Any], raw: bytes) -> Any:
    """Decode a body. Raises `MalformedJson` if it is not JSON, `InvalidField` if a field is wrong."""
    try:
        check_nesting(raw)
        return decoder.decode(raw)
    except msgspec.ValidationError as error:
        # The decoder stops at the first wrong field, and has not seen yet whether the rest is valid JSON.
        _decode_anything(raw)
        raise invalid_field(error, kind=decoder.type) from error
    except UNDECODABLE as error:
        raise MalformedJson(f"the body is not JSON: {error}") from error


def _decode_anything(raw: bytes) -> None:
    try:
        msgspec.json.decode(raw)
    except UNDECODABLE as error:
        raise MalformedJson(f"the body is not JSON: {error}") from error


def split_query(query_string: bytes) -> dict[str, str]:
    """Parse a query. If a name is repeated, its last value counts."""
    try:
        return dict(parse_qsl(query_string.decode("latin-1"), keep_blank_values=True, max_num_fields=64))
    except ValueError as error:
        raise InvalidField("the query has too many fields", field="query") from error


def decode_query(kind: type, fields: Mapping[str, str]) -> Any:
    """Decode a query's fields."""
    try:
        return msgspec.convert(fields, kind, strict=False)
    except msgspec.ValidationError as error:
        raise invalid_field(error, kind=kind) from error


def take_at_least(fields: dict[str, str]) -> int | None:
    """Remove `at_least` from the query's fields; returns the position, or None if it was not given."""
    text = fields.pop(AT_LEAST, None)
    if text is None:
        return None
    if (position := decode_count(text)) is None:
        raise InvalidField(f"{AT_LEAST} must be a log position", field=AT_LEAST)
    return position


def invalid_field(error: msgspec.ValidationError, within: str = "", kind: Any = None) -> InvalidField:
    """Convert a message like "Expected `int`, got `str` - at `$.nodes[0].cpu_count`" to an error with a field.

    Missing and unknown fields are named with their full path too. `within` is the path of the decoded value, if it was
    not the whole body. `kind` is the type it was decoded as; with it, the error lists what an enumerated field accepts.
    """
    what, _, where = str(error).partition(" - at `")
    field = (within + where.rstrip("`").removeprefix("$")).removeprefix(".")
    for said, meant in _OF_A_WHOLE_OBJECT.items():
        if what.startswith(said):
            name = what.removeprefix(said).rstrip("`")
            field, what = f"{field}.{name}" if field else name, meant
    if what.startswith(_MATCHING) and (words := words_for(what.removeprefix(_MATCHING))) is not None:
        what = f"Expected {words}"
    if kind is not None and what.startswith(_NO_CHOICE) and (accepted := accepted_values(kind, field)):
        what = f"{what}; accepted: {', '.join(accepted)}"
    return InvalidField(f"{field}: {what}" if field else what, field=field)
