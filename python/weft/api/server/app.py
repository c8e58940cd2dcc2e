"""The ASGI app for a route table: decodes each request, calls its handler, and encodes the answer or error.

All routes use the same code. It is fast because it makes nothing that a control message does not need: there is no
request object, no middleware and no regular expression, and one JSON encoder for all routes.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from functools import cache, partial
from typing import Any, Final

import msgspec

from weft.api.errors import VERSION_HEADER, Family, envelope, status_of
from weft.api.openapi import describe
from weft.api.routes import PATH_HEADER, Route
from weft.api.server.asgi import HEAD_BYTES, IS_OWN_USER, ASGIApp, Receive, Scope, Send
from weft.api.server.auth import LOCALHOST, Gate, fingerprint
from weft.api.server.connection import WATCH_SEND_MS_MAX
from weft.api.server.cross_origin import CrossOriginGuard
from weft.api.server.docs import render_page
from weft.api.server.held_bytes import SMALL_BYTES_MAX
from weft.api.server.redaction import redact_json, redact_parts
from weft.api.server.request import (
    Call,
    Content,
    Handler,
    Stream,
    decode_body,
    decode_query,
    split_query,
    take_at_least,
)
from weft.api.server.routing import Bound, RouteTable, is_same_path
from weft.model.constants import MIB, REQUEST_MS_MAX
from weft.model.errors import (
    CrossOrigin,
    Internal,
    InvalidField,
    MethodNotAllowed,
    ReadOnlyToken,
    Unauthorized,
    Unavailable,
    UnsupportedMedia,
    WeftError,
)
from weft.model.ids import RequestId, parse_request_id
from weft.runtime.telemetry import Log, Metrics

REQUESTS_MAX: Final = 4_096
"""Concurrent requests, not counting heartbeats, which wait most of the time and are always accepted."""
REQUEST_BYTES_MAX: Final = 32 * MIB
"""The heads and bodies of all concurrent requests, not counting small ones and heartbeats, of which a node has one."""

JSON: Final = b"application/json"
_PATH_HEADER: Final = PATH_HEADER.encode()
_VERSION_HEADER: Final = VERSION_HEADER.encode()
HTML: Final = b"text/html; charset=utf-8"
RETRY_AFTER_S: Final = b"1"
"""The Retry-After of a 503 or 429: longer than a short pause of the server, and shorter than clients wait."""
RETRY_AFTER_MS: Final = b"1000"

CORRELATION_BYTES_MAX: Final = 128
"""Correlation ids are UUIDs or come from tracing systems. Longer ones are replaced, to keep them out of the log."""


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that an app needs. `position` is the last merged position of the log, sent with every answer.

    `reach` waits until the log has reached a position, and raises if it does not in time; a process without a log has
    none. Every answer has a correlation id, the caller's or one from `mint_correlation_id`. Outside the cloud profile,
    `refuse_cloud_only` makes the handler of each `cloud_only` route, which is called before anything but the token is
    checked. `cross_origin` checks the requests that need no token.
    """

    routes: tuple[Route, ...]
    handlers: Mapping[str, Handler]
    gate: Gate
    position: Callable[[], int]
    mint_request_id: Callable[[], RequestId]
    mint_correlation_id: Callable[[], str]
    log: Log
    metrics: Metrics
    version: str
    reach: Callable[[int], Awaitable[None]] | None = None
    refuse_cloud_only: Callable[[Route], Handler] | None = None
    cross_origin: CrossOriginGuard = CrossOriginGuard()


def build_app(service: Service) -> ASGIApp:
    """Make the app. There must be exactly one handler per route, under the name of its operation."""
    operations = {route.operation for route in service.routes}
    assert operations == set(service.handlers), f"unanswered or unrouted: {operations ^ set(service.handlers)}"
    bound = [
        Bound(route, service.refuse_cloud_only(route), is_closed=True)
        if service.refuse_cloud_only is not None and route.cloud_only
        else Bound(route, service.handlers[route.operation])
        for route in service.routes
    ]
    bound += _descriptions(service)
    return _Application(service, bound)


class _Application:
    """The ASGI app, for servers that pass on nothing but HTTP."""

    def __init__(self, service: Service, bound: Iterable[Bound]) -> None:
        self._table = RouteTable(bound)
        self._gate = service.gate
        self._cross_origin = service.cross_origin
        self._position = service.position
        self._mint_request_id = service.mint_request_id
        self._mint_correlation_id = service.mint_correlation_id
        self._reach = service.reach
        self._log = service.log
        self._version = service.version.encode()
        self._encode = msgspec.json.Encoder().encode
        self._under_way_count = self._under_way_bytes = 0
        self._requests = service.metrics.counter(
            "weft_http_requests_total", "Requests served, by operation and status.", ("operation", "status")
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request, also if there is no route for it."""
        family, operation = Family.WEFT, "unrouted"
        extra: tuple[tuple[bytes, bytes], ...] = ()
        request_id: RequestId | None = None
        given, authorization, correlation, media, full_path = _own_headers(scope)
        correlation_id = _parse_correlation_id(correlation) or self._mint_correlation_id()
        try:
            path = full_path or scope.get("raw_path") or b""
            bound, parameters = self._table.find(scope["method"], scope["path"], path)
            route = bound.route
            family, operation = route.family, route.operation
            request_id = parse_request_id(given.decode("latin-1")) if given is not None else self._mint_request_id()
            identity = "" if route.open_to_all else self._check_caller(scope, authorization, bound)
            call = Call(request_id, given is not None, parameters, scope["headers"], receive, correlation_id, identity)
            if not bound.is_closed and (route.query is not None or scope["query_string"]):
                fields = split_query(scope["query_string"])
                if (
                    self._reach is not None
                    and route.method == "GET"
                    and (at_least := take_at_least(fields)) is not None
                ):
                    await self._reach(at_least)
                if route.query is not None:
                    call.query = decode_query(route.query, fields)
            size_bytes = scope.get("state", {}).get(HEAD_BYTES, 0) + await _take_body(bound, call, media)
            is_counted = size_bytes > SMALL_BYTES_MAX and not route.always_has_space
            answer = partial(self._answer_large, size_bytes) if is_counted else self._answer
            reply = await answer(bound, call)
            status, media_type = route.status, JSON
            if type(reply) is Content:
                body, media_type = reply.body, reply.media_type
            elif type(reply) is Stream:
                self._requests.add(1, operation, str(status))
                await self._send_stream(reply, request_id, correlation_id, call, send)
                return
            else:
                body = b"" if reply is None else self._encode(reply)
            body = self._redacted(body, authorization) if media_type == JSON else body
        except WeftError as error:
            request_id = request_id or self._own_id(given)
            if operation == "unrouted":
                family = self._table.family_near(scope["path"])
            status, media_type = status_of(error, family), JSON
            extra = (*_error_headers(error), (_VERSION_HEADER, self._version))
            about = {"request_id": request_id, "correlation_id": correlation_id, "operation": operation}
            self._log_refusal(error, status, authorization, about)
            body = self._encode(envelope(error, family))
        except Exception as error:
            request_id = request_id or self._mint_request_id()
            hidden = self._log_bug(error, request_id, correlation_id, operation)
            status, media_type = status_of(hidden), JSON
            body = self._encode(envelope(hidden, family))
        self._requests.add(1, operation, str(status))
        headers = [
            (b"content-type", media_type),
            (b"content-length", str(len(body)).encode()),
            (b"weft-position", str(self._position()).encode()),
            (b"weft-request-id", request_id.encode()),
            (b"x-correlation-id", correlation_id.encode()),
            *extra,
        ]
        if not body and status == 204:
            # An empty answer has neither header, because some clients wait for a body if there is a length.
            del headers[:2]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    def _redacted(self, body: bytes, authorization: bytes | None) -> bytes:
        return redact_json(body) if b"://" in body and self._gate.is_read_only(authorization) else body

    def _check_caller(self, scope: Scope, authorization: bytes | None, bound: Bound) -> str:
        """The caller's name for the log. Raises `Unauthorized` without a valid token, and `CrossOrigin`."""
        client = scope.get("client")
        identity = self._gate.check(
            authorization,
            client[0] if client else None,
            only_reads=bound.route.is_read_only,
            is_own_user=scope.get("state", {}).get(IS_OWN_USER),
        )
        if not bound.is_closed and identity == LOCALHOST:
            self._cross_origin.check(scope["method"], scope["headers"])
        return identity

    def _log_refusal(self, error: WeftError, status: int, authorization: bytes | None, about: dict[str, str]) -> None:
        """Log a refused token, and a failure of this server. `about` are the fields that name the request."""
        if isinstance(error, Unauthorized | ReadOnlyToken | CrossOrigin):
            is_foreign = isinstance(error, CrossOrigin)
            self._log.limited_warning(
                f"a request was refused because of its {'origin' if is_foreign else 'token'}",
                code=error.code,
                token=fingerprint(authorization),
                **about,
            )
        # The component that is unavailable has logged that once. It is not logged again for every request.
        if status >= 500 and not isinstance(error, Unavailable):
            self._log.limited_warning(error.message, counted_as=error.code, code=error.code, **about)

    def _log_bug(self, error: Exception, request_id: RequestId, correlation_id: str, operation: str) -> Internal:
        """Log an unexpected error. Returns what the caller learns of it."""
        self._log.error(
            "internal error in a request",
            error,
            request_id=request_id,
            correlation_id=correlation_id,
            operation=operation,
        )
        return Internal(
            "internal error in the coordinator; its log has the details under the request id",
            request_id=request_id,
        )

    async def _answer(self, bound: Bound, call: Call) -> Any:
        """Call the handler, unless too many requests are running. Heartbeats are not counted, since they wait."""
        if bound.route.always_has_space:
            return await bound.handler(call)
        if self._under_way_count >= REQUESTS_MAX:
            raise Unavailable(f"{self._under_way_count} requests are already in progress; try again", reason="busy")
        self._under_way_count += 1
        try:
            return await bound.handler(call)
        finally:
            self._under_way_count -= 1

    async def _answer_large(self, size_bytes: int, bound: Bound, call: Call) -> Any:
        """The same for a request whose size counts, since a handler may wait for long."""
        if self._under_way_bytes + size_bytes > REQUEST_BYTES_MAX:
            raise Unavailable(f"requests of {self._under_way_bytes} bytes are in progress; try again", reason="busy")
        self._under_way_bytes += size_bytes
        try:
            return await self._answer(bound, call)
        finally:
            self._under_way_bytes -= size_bytes

    def _own_id(self, given: bytes | None) -> RequestId:
        """The id of a request that was refused early: the caller's, if it is valid, or a new one."""
        with contextlib.suppress(InvalidField):
            return parse_request_id((given or b"").decode("latin-1"))
        return self._mint_request_id()

    async def _send_stream(
        self, stream: Stream, request_id: RequestId, correlation_id: str, call: Call, send: Send
    ) -> None:
        """Send a stream's parts until they end, or the caller leaves or stops reading."""
        headers = [
            (b"content-type", stream.media_type),
            (b"cache-control", b"no-store"),
            (b"weft-position", str(self._position()).encode()),
            (b"weft-request-id", request_id.encode()),
            (b"x-correlation-id", correlation_id.encode()),
        ]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        if self._gate.is_read_only(call.header(b"authorization")):
            stream = Stream(redact_parts(stream.parts), stream.media_type)
        pouring = asyncio.ensure_future(_send_parts(stream, send))
        leaving = asyncio.ensure_future(call.caller_left())
        try:
            await asyncio.wait({pouring, leaving}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            # Both tasks must have ended when this method returns.
            for task in (pouring, leaving):
                task.cancel()
            outcomes = await asyncio.gather(pouring, leaving, return_exceptions=True)
        error = outcomes[0]
        if isinstance(error, Exception) and not isinstance(error, WeftError | TimeoutError):
            self._log.error("internal error in a stream", error, request_id=request_id)


async def _take_body(bound: Bound, call: Call, media: bytes | None) -> int:
    """Read and decode the body, if the route has one. Returns its size."""
    if bound.decoder is None:
        return 0
    if bound.route.family is Family.POOLS and media is not None:
        _check_media(media)
    raw = await call.read(bound.route.body_bytes_max, REQUEST_MS_MAX)
    call.body = decode_body(bound.decoder, raw or bound.empty_body)
    return len(raw)


async def _send_parts(stream: Stream, send: Send) -> None:
    async with aclosing(stream.parts) as parts:
        async for part in parts:
            async with asyncio.timeout(WATCH_SEND_MS_MAX / 1_000):
                await send({"type": "http.response.body", "body": part, "more_body": True})
    await send({"type": "http.response.body", "body": b""})


def _own_headers(scope: Scope) -> tuple[bytes | None, bytes | None, bytes | None, bytes | None, bytes | None]:
    """The headers that this file uses: request id, authorization, correlation id, content type and path."""
    request_id = authorization = correlation = media = full_path = None
    for name, value in scope["headers"]:
        if name == b"weft-request-id":
            request_id = value
        elif name == b"authorization":
            authorization = value
        elif name == b"x-correlation-id":
            correlation = value
        elif name == b"content-type":
            media = value
        elif name == _PATH_HEADER and is_same_path(value, scope["path"]):
            full_path = value
    return request_id, authorization, correlation, media, full_path


def _parse_correlation_id(given: bytes | None) -> str | None:
    """The caller's correlation id, if it is safe to return and to log."""
    if given is None or not 1 <= len(given) <= CORRELATION_BYTES_MAX:
        return None
    return given.decode() if all(0x21 <= letter <= 0x7E for letter in given) else None


def _check_media(media: bytes) -> None:
    """Raise `UnsupportedMedia` if the body's content type is not JSON."""
    kind = media.partition(b";")[0].strip().lower()
    if kind != JSON and not kind.endswith(b"+json"):
        named = kind.decode("latin-1")
        raise UnsupportedMedia(f"the body must be application/json, not {named}", media_type=named)


def _error_headers(error: WeftError) -> tuple[tuple[bytes, bytes], ...]:
    status = status_of(error)
    if status == 401:
        return ((b"www-authenticate", b"Bearer"),)
    if status == 429:
        # The second header is the node API's.
        return ((b"retry-after", RETRY_AFTER_S), (b"x-backoff-ms", RETRY_AFTER_MS))
    if status == 503 and error.temporary:
        return ((b"retry-after", RETRY_AFTER_S),)
    if isinstance(error, MethodNotAllowed):
        return ((b"allow", ", ".join(error.facts["allowed"]).encode()),)
    return ()


def _descriptions(service: Service) -> list[Bound]:
    """The routes for the OpenAPI document, its page, `/` and `/ui/`. They are static, so they need no token."""

    @cache
    def page() -> Content:
        return Content(render_page(service.routes).encode(), HTML)

    @cache
    def document() -> Content:
        """Made when it is first asked for, because it takes a quarter as long as all the rest of a start."""
        return Content(msgspec.json.encode(describe(service.routes, service.version)))

    async def show_document(_: Call) -> Content:
        return document()

    async def show_page(_: Call) -> Content:
        return page()

    return [
        Bound(_description("show_openapi", "/openapi.json"), show_document),
        Bound(_description("show_docs", "/docs"), show_page),
        Bound(_description("show_root", "/"), service.handlers.get("show_ui", show_page)),
        Bound(_description("show_ui_folder", "/ui/"), service.handlers.get("show_ui", show_page)),
    ]


def _description(operation: str, path: str) -> Route:
    return Route(operation=operation, method="GET", path=path, summary="", family=Family.WEFT, open_to_all=True)
