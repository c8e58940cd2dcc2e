"""One call of one route: builds the request from named values, decodes the answer, raises refusals as exceptions.

    build_call("place_key", {"hash": "abc", "rf": 2})          GET /placement/abc?rf=2
    build_call("schedule", {"cpu_req": 0.5, "explain": True})  POST /schedule?explain=1 with {"cpu_req": 0.5}

The route table defines the valid names, so a wrong name is an error here and not silently ignored by the server. If the
path and the body have a field of the same name, the value goes to the path; pass such a body as a whole, as `body`.
"""

import difflib
import os
import re
from collections.abc import Mapping
from functools import cache
from types import NoneType
from typing import Any, Final, cast
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from weft.api.client.interfaces import Request, Response
from weft.api.client.type_info import prepared
from weft.api.errors import INVALID_PARAMS, NO_SUCH_FIELD, VERSION_HEADER
from weft.api.routes import PATH_HEADER, ROUTES, Route
from weft.config import advice_for_second_user
from weft.model.decoding import decode_json
from weft.model.errors import (
    BadArgument,
    Failed,
    InvalidField,
    MissingToken,
    RouteNotFound,
    Unavailable,
    WeftError,
    from_code,
)
from weft.model.url_redaction import redact
from weft.model.version import VERSION

AT_LEAST: Final = "at_least"
TARGET_BYTES_MAX: Final = 16 << 10
"""Names have at most 512 bytes. With a copy in a header, this still fits into the head that a coordinator accepts."""
_ROUTES: Final = {route.operation: route for route in ROUTES}
_PARAMETER: Final = re.compile(r"\{(\w+)\}")


class ApiCall[T](Struct, frozen=True, kw_only=True):
    """An operation of the route table with the values for its path, query and body.

    `wait_ms` is how long the coordinator is asked to wait before it answers. `is_pinned` is as in `Request`.
    """

    operation: str
    reply: type[T]
    path: Mapping[str, str] = {}
    query: Mapping[str, str | int] = {}
    body: Any = None
    wait_ms: int = 0
    token: str | None = None
    is_pinned: bool = False

    @property
    def route(self) -> Route:
        """The route, from the table."""
        return _ROUTES[self.operation]


def as_request(call: ApiCall[Any], request_id: str, at: str | None = None) -> Request:
    """The HTTP request of a call. Raises BadArgument for text that no request can carry."""
    try:
        target = _target(call)
        body = None if call.body is None else msgspec.json.encode(call.body)
    except UnicodeEncodeError as error:
        raise BadArgument(f"{redact(error.object)!r} is not valid UTF-8; convert it, or choose another name") from None
    headers = {"accept": "application/json", "weft-request-id": request_id}
    if "%2F" in target:
        # A proxy such as nginx may turn the escaped slashes of a name into separators.
        headers[PATH_HEADER] = target.partition("?")[0]
    if call.token is not None:
        headers["authorization"] = f"Bearer {call.token}"
    if body is not None:
        headers["content-type"] = "application/json"
    return Request(method=call.route.method, target=target, headers=headers, body=body, at=at, is_pinned=call.is_pinned)


def _target(call: ApiCall[Any]) -> str:
    target = call.route.path.format_map({name: _segment(value) for name, value in call.path.items()})
    if call.query:
        target += "?" + urlencode(call.query)
    if len(target) > TARGET_BYTES_MAX:
        raise BadArgument(
            f"a name or key is too long: its URL has {len(target):,} bytes, and the limit is {TARGET_BYTES_MAX:,}; "
            "use a shorter one"
        )
    return target


def _segment(value: str) -> str:
    """A value as one segment of a path. Unescaped, `.` and `..` would address another route."""
    return value.replace(".", "%2E") if value in (".", "..") else quote(value, safe="")


def parse[T](call: ApiCall[T], response: Response) -> T:
    """Decode the body of a success, or raise the refusal."""
    if not 200 <= response.status < 300:
        raise refusal(response)
    if call.reply is NoneType and not response.body:
        return cast("T", None)
    try:
        return decode_json(response.body, prepared(call.reply))
    except msgspec.DecodeError as error:
        raise Failed(
            f"unexpected response to {call.route.method} {call.route.path}; is that a Weft coordinator of this version?"
        ) from error


class _Envelope(Struct, frozen=True):
    """The refusals of all API families in one type; each names the message differently."""

    error: str | None = None
    detail: str | None = None
    message: str | None = None
    code: str | None = None
    fields: dict[str, Any] = {}
    node_id: str | None = None


def refusal(response: Response) -> WeftError:
    """The exception for a refusal. An unknown format means that a proxy or another server answered."""
    try:
        envelope = decode_json(response.body, prepared(_Envelope))
    except msgspec.DecodeError:
        envelope = _Envelope()
    sentence = envelope.error or envelope.detail or envelope.message
    if envelope.code is None or sentence is None:
        kind = Unavailable if response.status in (502, 503, 504) else Failed
        return kind(
            f"the server that returned status {response.status} is not a Weft coordinator", status=response.status
        )
    facts = dict(envelope.fields)
    if envelope.node_id is not None:
        facts["node_id"] = envelope.node_id
    code = InvalidField.code if envelope.code == INVALID_PARAMS else envelope.code
    if code == RouteNotFound.code or NO_SUCH_FIELD in sentence:
        sentence += _differing_version(response)
    if code == MissingToken.code:
        sentence = (
            advice_for_second_user(os.environ) or f"{sentence}. Weft derives one from WEFT_SECRET, if that is set"
        )
    return from_code(code, sentence, facts)


def _differing_version(response: Response) -> str:
    """If the coordinator does not know what this program asks for, the error names both versions."""
    there = response.headers.get(VERSION_HEADER, "an older version")
    if there == VERSION:
        return ""
    return f"; the coordinator runs {there} of Weft, and this program {VERSION}: upgrade the older one"


def path_names(operation: str) -> list[str]:
    """The parameters in an operation's path, in order."""
    return _PARAMETER.findall(_ROUTES[operation].path)


def operations() -> list[str]:
    """The names of all operations."""
    return sorted(_ROUTES)


def build_call(operation: str, values: Mapping[str, Any], body: Any = None, token: str | None = None) -> ApiCall[Any]:
    """Build the call. Raises `BadArgument` for a name or a value that the route does not accept."""
    route = _ROUTES.get(operation)
    if route is None:
        raise BadArgument(f"there is no operation {operation!r}", operation=operation)
    left = dict(values)
    path = {name: str(_take(left, name, operation)) for name in path_names(operation)}
    query = _take_query(route, left)
    if body is None and route.body is not None:
        body = _take_body(route.body, left, operation)
    _refuse_others(left, [], operation)
    return ApiCall(
        operation=operation,
        reply=route.reply if route.reply is not None else NoneType,
        path=path,
        query=query,
        body=body,
        wait_ms=_wait_ms(query, body),
        token=token,
        is_pinned=operation == "show_ready",
    )


def _take(left: dict[str, Any], name: str, operation: str) -> Any:
    try:
        return left.pop(name)
    except KeyError:
        raise BadArgument(f"{operation} needs {name}", operation=operation) from None


@cache
def _wire_names(kind: type) -> Mapping[str, str]:
    """The names of a struct's fields on the wire. msgspec evaluates all annotations to list them."""
    return {field.name: field.encode_name for field in msgspec.structs.fields(kind)}


def _take_query(route: Route, left: dict[str, Any]) -> dict[str, str | int]:
    """The query: the route's own parameters under their wire names, and the one that every read accepts."""
    names = {} if route.query is None else dict(_wire_names(route.query))
    if route.method == "GET":
        names[AT_LEAST] = AT_LEAST
    given = {names[name]: left.pop(name) for name in list(left) if name in names}
    return {
        name: int(value) if isinstance(value, bool) else value for name, value in given.items() if value is not None
    }


def _take_body(kind: type, left: dict[str, Any], operation: str) -> Any:
    names = _wire_names(kind)
    given = {names[name]: left.pop(name) for name in list(left) if name in names}
    # First, because a misspelt field is missing too.
    _refuse_others(left, list(names), operation)
    try:
        return msgspec.convert(msgspec.to_builtins(given), prepared(kind))
    except msgspec.ValidationError as error:
        raise BadArgument(f"{operation}: {error}", operation=operation) from error


def _refuse_others(left: Mapping[str, Any], known: list[str], operation: str) -> None:
    if left:
        similar = difflib.get_close_matches(min(left), known, 1)
        advice = f"; did you mean {similar[0]}?" if similar else ""
        raise BadArgument(f"{operation} has no parameter {', '.join(sorted(left))}{advice}", operation=operation)


def _wait_ms(query: Mapping[str, Any], body: Any) -> int:
    """How long the coordinator is asked to wait before it answers."""
    asked = query.get("wait_ms", getattr(body, "wait_ms", 0))
    return asked if isinstance(asked, int) else 0
