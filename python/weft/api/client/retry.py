"""Performs a call, and repeats it after a temporary failure.

Each request has an id. If the coordinator gets an id again, it repeats its first answer, so no request is carried out
twice. After a temporary failure, a request is sent again:

    under the same id   if it may have been carried out: the connection ended, the time passed, or no layer has it yet
    under a new id      if nothing has changed: a coordinator refused the request, or none was reached

If a later attempt reaches no coordinator, or one that is too busy, the outcome of the first attempt is still unknown.
The id then stays the same until a coordinator has decided. With `Attempts`, it always stays the same.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from msgspec import structs

from weft.api.client.call import ApiCall, as_request, parse
from weft.api.client.flow import Flow, Mint, Pause, Send, now
from weft.api.client.interfaces import Request, Response
from weft.api.coordinators import COORDINATORS_HEADER, POSITION_HEADER, ROLE_HEADER, CoordinatorRole
from weft.config import is_base_url
from weft.model.constants import REQUEST_MS_MAX
from weft.model.decoding import decode_count
from weft.model.errors import (
    Disconnected,
    LayerFailed,
    NoLayer,
    NotAvailableYet,
    NotTheWriter,
    TimedOut,
    Unavailable,
    Unreachable,
    WeftError,
)

# Pause after a temporary failure; it doubles from the first to the longest.
_PAUSE_FIRST_S = 0.05
_PAUSE_LONGEST_S = 2.0
# The same once a follower has responded: a new writer is then only seconds away.
_PAUSE_ELECTION_S = 1.0
# What a request may take in addition to the time the coordinator was asked to wait.
REQUEST_S = REQUEST_MS_MAX / 1000

_LOST = (Disconnected, TimedOut, NotAvailableYet)
"""The request was carried out, or may have been. Repeating it under its id returns the first answer."""
_UNDECIDED = (*_LOST, Unreachable, Unavailable, LayerFailed)
"""This attempt was not processed, so the outcome of an earlier one is still unknown."""


@dataclass
class Attempts:
    """All attempts at one change that must not happen twice, over any number of calls.

    They share one id, even after a refusal, because an unanswered attempt may still be on its way. Once there is such
    an attempt, `seen_position` must stay as it is too.
    """

    request_id: str = ""
    seen_position: int = 0
    may_have_happened: bool = False


def perform[T](
    call: ApiCall[T],
    deadline_s: float,
    attempts: Attempts | None = None,
    on_position: Callable[[int], None] | None = None,
) -> Flow[T]:
    """Perform the call and retry temporary failures until `deadline_s` on the flow's clock.

    When a follower names the writer, the request goes there at once, under the same id. If that coordinator is gone, or
    is a follower too by then, the next one is asked after a pause. `on_position` gets each response's log position.

    Raises the exception class of the coordinator's error code, or a transport error: Unreachable, Disconnected,
    TimedOut. If one of several coordinators has blamed the journal, that is raised instead of another one's silence.
    """
    request_id = (attempts and attempts.request_id) or (yield Mint())
    if attempts is not None:
        attempts.request_id = request_id
    pause_s, longest_s = _PAUSE_FIRST_S, _PAUSE_LONGEST_S
    asked: set[str] = set()
    at: str | None = None
    is_undecided = False
    cause: Unavailable | None = None
    while True:
        left_s = deadline_s - (yield from now())
        # A slow operation must start before the deadline and is then waited for.
        longer_s = call.route.takes_ms / 1000 if left_s > 0 else 0
        timeout_s = min(left_s, REQUEST_S + call.wait_ms / 1000) + longer_s
        response = None
        try:
            if timeout_s <= 0:
                raise TimedOut(f"timed out before {call.route.method} {call.route.path} could be sent")
            response = yield from _send(as_request(call, request_id, at), timeout_s, deadline_s)
            if on_position is not None and (position := decode_count(response.headers.get(POSITION_HEADER, ""))):
                on_position(position)
            return parse(call, response)
        except WeftError as error:
            # After a fork, a committed request is answered with `NoLayer`.
            if attempts is not None and (_may_have_happened(error) or isinstance(error, NoLayer)):
                attempts.may_have_happened = True
            if response is not None and isinstance(error, Unavailable) and error.facts.get("reason") == "journal":
                cause = error if response.headers.get(COORDINATORS_HEADER) else None
            left_s = deadline_s - (yield from now())
            writer = None if call.is_pinned else _writer_address(error)
            if writer is not None and writer not in asked and left_s > 0:
                asked.add(writer)
                at, longest_s = writer, _PAUSE_ELECTION_S
                continue
            asked, at = set(), None
            if not error.temporary or left_s <= pause_s:
                if cause is not None and isinstance(error, Unreachable | TimedOut | NotTheWriter):
                    raise cause from None
                raise
            is_undecided = _may_have_happened(error) or (is_undecided and isinstance(error, _UNDECIDED))
            if not is_undecided and attempts is None:
                request_id = yield Mint()
        yield Pause(pause_s)
        pause_s = min(2 * pause_s, longest_s)


def _send(request: Request, timeout_s: float, deadline_s: float) -> Flow[Response]:
    """Send a request. The response of a follower or an isolated writer to a read is used only if no writer gives one.

    Those may lag behind, and receive no heartbeats.
    """
    response: Response = yield Send(request, timeout_s)
    may_lag = response.headers.get(ROLE_HEADER) not in (None, CoordinatorRole.WRITER)
    if not may_lag or request.method != "GET" or request.is_pinned or response.status >= 500:
        return response
    for other in filter(is_base_url, response.headers.get(COORDINATORS_HEADER, "").split()):
        if (left_s := min(timeout_s, deadline_s - (yield from now()))) <= 0:
            break
        with suppress(Unreachable, Disconnected, TimedOut):
            newer: Response = yield Send(structs.replace(request, at=other, is_pinned=True), left_s)
            if newer.status < 500 and newer.headers.get(ROLE_HEADER) == CoordinatorRole.WRITER:
                return newer
    return response


def _may_have_happened(error: WeftError) -> bool:
    """Whether the request may have been carried out. It is then repeated under its id, to get the first answer.

    A journal that failed may still commit the batch it was given. A proxy in between (its refusals carry a status) may
    have lost the answer. After any other refusal nothing has changed.
    """
    return isinstance(error, _LOST) or (
        isinstance(error, Unavailable) and (error.facts.get("reason") == "journal" or "status" in error.facts)
    )


def _writer_address(error: WeftError) -> str | None:
    """The address of the writer that a follower named, if a request path can be appended to it."""
    if not isinstance(error, NotTheWriter):
        return None
    writer = error.facts.get("writer")
    if not isinstance(writer, str) or not is_base_url(writer):
        return None
    return writer.rstrip("/")
