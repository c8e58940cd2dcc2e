"""The log as a stream of events."""

from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from weft.api.route import Route
from weft.model import errors
from weft.model.events import Event
from weft.model.ids import format_incarnation, parse_incarnation
from weft.model.patterns import exact

WATCH_QUIET_MS: Final = 15_000
"""How often a silent stream sends a sign of life. Proxies close a connection after a minute."""


class EventsQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The position or event after which to begin, and whether to wait for future events."""

    since: Annotated[
        str,
        Meta(pattern=exact(r"[0-9]{1,15}(\.[0-9]{1,15})?", "a position, or a position and an index like 17.2")),
    ] = msgspec.field(name="from", default="0")
    follow: bool = True


class EventInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One event with its position and its cause. `last` is true on the last event of its batch.

    `actor` is the `USER@HOST` whose request caused it, as the client reported it.
    """

    position: int
    index: int
    last: bool
    sequence: int
    at_ms: int
    cause: str
    kind: str
    event: Event
    actor: str | None = None


_INCARNATION: Final = "incarnation"
_IS_THERE: Final = b'"incarnation":'
_encode: Final = msgspec.json.Encoder().encode


def encode_event(info: EventInfo) -> bytes:
    """Encode an event as JSON. Incarnations are hex digits, as in all bodies, because browsers round large numbers."""
    plain = _encode(info)
    if _IS_THERE not in plain:
        return plain
    return _encode(_reformatted(msgspec.to_builtins(info), format_incarnation))


def decode_event(raw: bytes) -> EventInfo:
    """Decode an event. Raises `msgspec.MsgspecError` or `InvalidField`."""
    if _IS_THERE not in raw:
        return msgspec.json.decode(raw, type=EventInfo)
    return msgspec.convert(_reformatted(msgspec.json.decode(raw), _number_of), EventInfo)


def _number_of(spelt: Any) -> Any:
    """Parse an incarnation. A value that is not a text is returned as it is, for the decoder to refuse."""
    return parse_incarnation(spelt) if isinstance(spelt, str) else spelt


def _reformatted(value: Any, convert: Callable[[Any], Any]) -> Any:
    """A copy of a JSON tree with every incarnation converted."""
    if isinstance(value, dict):
        return {
            name: convert(inner) if name == _INCARNATION and inner is not None else _reformatted(inner, convert)
            for name, inner in value.items()
        }
    if isinstance(value, list | tuple):
        return [_reformatted(inner, convert) for inner in value]
    return value


EVENTS: Final[tuple[Route, ...]] = (
    Route(
        operation="watch_events",
        method="GET",
        path="/events",
        summary="All events after a position, as server-sent events (text/event-stream). Each is an EventInfo.",
        query=EventsQuery,
        media="text/event-stream",
        part=EventInfo,
        errors=(errors.PositionAhead, errors.PositionCompacted, errors.Unavailable),
    ),
)
