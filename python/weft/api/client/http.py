"""Sends the client's requests with httpx. No other file of this package uses httpx."""

import os
import socket
import ssl
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, override

from msgspec import structs

from weft.api.client.encryption import PROBE, CoordinatorEncryption
from weft.api.client.failover import Failover
from weft.api.client.interfaces import AsyncStreamed, Request, Response, Streamed
from weft.api.client.own_actor import own_actor
from weft.config import advice_for_second_user, is_loopback, read_authorities
from weft.model.actor import ACTOR_HEADER
from weft.model.constants import COORDINATORS_MAX
from weft.model.errors import BadToken, Disconnected, Failed, Unreachable, WeftError
from weft.model.keyring import Keyring
from weft.model.remedy import MTU_REMEDY
from weft.model.url_redaction import redact
from weft.model.version import VERSION
from weft.runtime.http_sockets import SocketTransport
from weft.runtime.http_transport import UNCOMPRESSED, headers_of, refuse_compressed, send_bounded, transport_failure
from weft.runtime.https import causes_of, common_authorities
from weft.runtime.httpx_import import httpx
from weft.runtime.local_user import is_own_listener
from weft.runtime.native_core import has_core

# Most programs have no event loop, and start sooner without asyncio.
if TYPE_CHECKING:
    import asyncio

    from weft.runtime.http_pool import HttpPool

# A waiting heartbeat holds one connection, and so does each thread that sends requests; more than this is a leak.
_CONNECTIONS_MAX = 32
_URLS_MAX = 64

_HEADERS: Final = {**UNCOMPRESSED, "user-agent": f"weft/{VERSION}"}

_UNTRUSTED_BYTES_MAX: Final = 16 << 20

_NOT_YET_VALID: Final = 9
"""OpenSSL's `X509_V_ERR_CERT_NOT_YET_VALID`. The certificates of earlier versions begin in 1975."""


class _Security(NamedTuple):
    """How a request travels: in clear text, to an https:// URL, or through the TLS of a cluster with these secrets."""

    kind: Literal["plain", "https", "cluster"]
    trusted: tuple[bytes, ...] = ()
    listener: Literal["any", "own", "foreign"] = "any"
    """Each new connection of the pool for "own" is checked. For a "foreign" listener, TLS is used in any case."""


class _ForeignListenerError(Exception):
    """A new connection leads to another user, and nothing was sent on it."""


class _ThreadState(threading.local):
    """Whether the current thread may hold a connection of a shared pool."""

    is_in_pool = False


class _Cookies(httpx.Cookies):
    """Only a proxy sets cookies, and httpx's search for them takes a tenth of a request's time."""

    @override
    def extract_cookies(self, response: httpx.Response) -> None:
        if "set-cookie" in response.headers:
            super().extract_cookies(response)


class _Client(httpx.Client):
    @cached_property
    @override
    def cookies(self) -> httpx.Cookies:
        return _Cookies()


class _AsyncClient(httpx.AsyncClient):
    @cached_property
    @override
    def cookies(self) -> httpx.Cookies:
        return _Cookies()


class SyncHttpxHttp:
    """Sends requests over connection pools, from any thread. A forked child gets its own pools.

    A finalizer or a signal handler can run while its thread holds a pool's last connection. So a nested request has a
    connection for itself, and so has each stream, which the garbage collector may close anywhere.
    """

    def __init__(
        self,
        url: str,
        *others: str,
        transport: httpx.BaseTransport | None = None,
        keyring: Callable[[], Keyring] | None = None,
    ) -> None:
        """`others` are further coordinators of the same cluster."""
        self._failover = Failover((url, *others))
        self._url = url
        self._transport = transport
        self._encryption = CoordinatorEncryption(url, keyring=keyring)
        self._pools: dict[_Security, httpx.Client] = {}
        self._stream_owners: dict[httpx.Response, int] = {}
        self._thread = _ThreadState()
        self._process_id = os.getpid()
        self._is_closed = False

    def send(self, request: Request, timeout_s: float) -> Response:
        """Send the request and read the whole answer."""
        with self._failover.route(request) as routed:
            self._probe(routed, timeout_s)
            try:
                response = self._send(routed, timeout_s)
            except _ForeignListenerError:
                _require_proof(routed.at or self._url, self._encryption)
                response = self._send(routed, timeout_s)
            return self._failover.accept(routed, response)

    @contextmanager
    def stream(self, request: Request, quiet_s: float) -> Iterator[Streamed]:
        """Send the request and yield the answer as it arrives."""
        with self._failover.route(request) as routed, ExitStack() as stack:
            try:
                answer = stack.enter_context(self._stream(routed, quiet_s))
            except _ForeignListenerError:
                _require_proof(routed.at or self._url, self._encryption)
                answer = stack.enter_context(self._stream(routed, quiet_s))
            self._failover.learn(routed, answer.status, answer.headers)
            yield answer

    @contextmanager
    def _stream(self, request: Request, quiet_s: float) -> Iterator[Streamed]:
        self._probe(request, quiet_s)
        request, security = _secured(self._url, request, self._encryption)
        with (
            _map_errors(self._url, request, quiet_s, security) as attempt,
            self._new_stream_client(security) as client,
            client.stream(**_call(self._url, request, quiet_s, security, self._failover)) as answer,
        ):
            attempt.is_answered = True
            self._encryption.learn(answer.headers, is_verified=security.kind != "plain")
            self._stream_owners[answer] = os.getpid()
            try:
                yield Streamed(status=answer.status_code, headers=headers_of(answer), parts=answer.iter_bytes())
            finally:
                del self._stream_owners[answer]

    def _probe(self, request: Request, timeout_s: float) -> None:
        if self._encryption.needs_probe(request) and self._transport is None:
            with _unsent():
                self._send(structs.replace(PROBE, at=request.at), timeout_s)

    def _send(self, request: Request, timeout_s: float) -> Response:
        request, security = _secured(self._url, request, self._encryption)
        open_client = self._new_client if self._is_closed or self._thread.is_in_pool else self._enter_pool
        with _map_errors(self._url, request, timeout_s, security), open_client(security) as client:
            call = _call(self._url, request, timeout_s, security, self._failover)
            response = _response(client.send(_build(call, client.cookies), auth=call["auth"]))
        self._encryption.learn(response.headers, is_verified=security.kind != "plain")
        return response

    def close(self) -> None:
        """Close all connections. A later request, as for a lease that forked children kept, has one for itself."""
        self._is_closed = True
        for answer, process_id in self._stream_owners.copy().items():
            if process_id == os.getpid():  # A forked child shares its parent's connections.
                _disconnect(answer)
        if not self._thread.is_in_pool:  # Otherwise the interrupted request closes them.
            self._close_pools()

    @contextmanager
    def _enter_pool(self, security: _Security) -> Iterator[httpx.Client]:
        try:
            self._thread.is_in_pool = True
            pools = self._own_pools()
            # Of two threads that come here at once, both use the pool of the first.
            yield pools.get(security) or pools.setdefault(security, self._new_client(security))
        finally:
            self._thread.is_in_pool = False
            if self._is_closed:
                self._close_pools()

    def _close_pools(self) -> None:
        pools, self._pools = self._own_pools(), {}
        for pool in list(pools.values()):
            pool.close()

    def _own_pools(self) -> dict[_Security, httpx.Client]:
        if os.getpid() != self._process_id:
            # A child would read its parent's responses, or wait for a lock that a thread of the parent held.
            self._pools, self._process_id = {}, os.getpid()
        return self._pools

    def _new_client(self, security: _Security) -> httpx.Client:
        vet = _vet if security.listener == "own" else None
        transport = self._transport or SocketTransport(_context(security, self._encryption), _CONNECTIONS_MAX, vet)
        return _Client(transport=transport, event_hooks={"response": [refuse_compressed]}, trust_env=False)

    def _new_stream_client(self, security: _Security) -> httpx.Client:
        return httpx.Client(
            transport=self._transport,
            event_hooks={"request": [_guard] if security.listener == "own" else [], "response": [refuse_compressed]},
            **_settings(security, self._encryption),
        )


class AsyncHttpxHttp:
    """Like `SyncHttpxHttp`, for asyncio. Each event loop has its own pools: a connection works only in its own loop.

    Tests pass a transport that calls the application directly.
    """

    def __init__(
        self,
        url: str,
        *others: str,
        transport: httpx.AsyncBaseTransport | None = None,
        encryption: CoordinatorEncryption | None = None,
        fails_over: bool = True,
        is_trusted: bool = True,
    ) -> None:
        """Unless the server `is_trusted`, `send` limits the size and the duration of the whole response."""
        self._is_trusted = is_trusted
        self._failover = Failover((url, *others), is_on=fails_over)
        self._url = url
        self._transport = transport
        self._encryption = encryption or CoordinatorEncryption(url)
        self._pools: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, dict[tuple[_Security, bool], HttpPool]] = (
            weakref.WeakKeyDictionary()
        )

    async def send(self, request: Request, timeout_s: float) -> Response:
        """Send the request and read the whole answer."""
        with self._failover.route(request) as routed:
            await self._probe(routed, timeout_s)
            try:
                response = await self._send(routed, timeout_s)
            except _ForeignListenerError:
                _require_proof(routed.at or self._url, self._encryption)
                response = await self._send(routed, timeout_s)
            return self._failover.accept(routed, response)

    @asynccontextmanager
    async def stream(self, request: Request, quiet_s: float) -> AsyncIterator[AsyncStreamed]:
        """Send the request and yield the answer as it arrives."""
        with self._failover.route(request) as routed:
            async with AsyncExitStack() as stack:
                try:
                    answer = await stack.enter_async_context(self._stream(routed, quiet_s))
                except _ForeignListenerError:
                    _require_proof(routed.at or self._url, self._encryption)
                    answer = await stack.enter_async_context(self._stream(routed, quiet_s))
                self._failover.learn(routed, answer.status, answer.headers)
                yield answer

    @asynccontextmanager
    async def _stream(self, request: Request, quiet_s: float) -> AsyncIterator[AsyncStreamed]:
        await self._probe(request, quiet_s)
        request, security = _secured(self._url, request, self._encryption)
        with _map_errors(self._url, request, quiet_s, security) as attempt:
            async with (
                self._pool(security, streams=True).lease(quiet_s) as client,
                client.stream(**_call(self._url, request, quiet_s, security, self._failover)) as answer,
            ):
                attempt.is_answered = True
                self._encryption.learn(answer.headers, is_verified=security.kind != "plain")
                yield AsyncStreamed(status=answer.status_code, headers=headers_of(answer), parts=answer.aiter_bytes())

    async def _probe(self, request: Request, timeout_s: float) -> None:
        if self._encryption.needs_probe(request) and self._transport is None:
            with _unsent():
                await self._send(structs.replace(PROBE, at=request.at), timeout_s)

    async def _send(self, request: Request, timeout_s: float) -> Response:
        request, security = _secured(self._url, request, self._encryption)
        with _map_errors(self._url, request, timeout_s, security):
            async with self._pool(security, streams=not self._is_trusted).lease(timeout_s) as client:
                call = _call(self._url, request, timeout_s, security, self._failover)
                if self._is_trusted:
                    response = _response(await client.send(_build(call, client.cookies), auth=call["auth"]))
                else:
                    answer = await send_bounded(client, call, timeout_s, _UNTRUSTED_BYTES_MAX)
                    response = Response(status=answer.status, headers=answer.headers, body=answer.body)
        self._encryption.learn(response.headers, is_verified=security.kind != "plain")
        return response

    async def close(self) -> None:
        """Close the connections of this event loop. Those of a loop that has ended are closed with it."""
        import asyncio

        for pool in self._pools.pop(asyncio.get_running_loop(), {}).values():
            await pool.close()

    def _pool(self, security: _Security, *, streams: bool) -> "HttpPool":
        import asyncio

        from weft.runtime.http_pool import HttpPool

        pools = self._pools.setdefault(asyncio.get_running_loop(), {})
        if (security, streams) not in pools:
            settings = _settings(security, self._encryption)
            connect = partial(self._new_stream_client if streams else self._new_client, security, settings)
            pools[security, streams] = HttpPool(connect, _CONNECTIONS_MAX)
        return pools[security, streams]

    def _new_client(self, security: _Security, settings: dict[str, Any]) -> httpx.AsyncClient:
        from weft.runtime.http_async_sockets import AsyncSocketTransport

        vet = _vet if security.listener == "own" else None
        transport = self._transport or AsyncSocketTransport(settings["verify"], vet)
        return _AsyncClient(transport=transport, event_hooks={"response": [_refuse_compressed]}, trust_env=False)

    def _new_stream_client(self, security: _Security, settings: dict[str, Any]) -> httpx.AsyncClient:
        hooks: Any = {"request": [_guard_async] if security.listener == "own" else [], "response": [_refuse_compressed]}
        return _AsyncClient(transport=self._transport, event_hooks=hooks, **settings)


class _Attempt:
    """Whether the answer to a streamed request has begun."""

    is_answered = False


async def _refuse_compressed(response: httpx.Response) -> None:
    refuse_compressed(response)


def _vet(connection: socket.socket) -> None:
    """Raise `_ForeignListenerError` if a new connection leads to another user."""
    if _is_foreign(lambda: (connection.getsockname(), connection.getpeername())):
        raise _ForeignListenerError


def _guard(request: httpx.Request) -> None:
    """Have the request raise `_ForeignListenerError` if it opens a connection to another user."""

    def check(event: str, facts: dict[str, Any]) -> None:
        if _has_reached_other_user(event, facts):
            facts["return_value"].close()
            raise _ForeignListenerError

    request.extensions["trace"] = check


async def _guard_async(request: httpx.Request) -> None:
    async def check(event: str, facts: dict[str, Any]) -> None:
        if _has_reached_other_user(event, facts):
            await facts["return_value"].aclose()
            raise _ForeignListenerError

    request.extensions["trace"] = check


def _has_reached_other_user(event: str, facts: dict[str, Any]) -> bool:
    """Judge an event of httpcore's `trace` extension."""
    if event != "connection.connect_tcp.complete":
        return False
    return _is_foreign(lambda: map(facts["return_value"].get_extra_info, ("client_addr", "server_addr")))


def _is_foreign(addresses: Callable[[], Iterable[Any]]) -> bool:
    """Whether the connection with these addresses of client and server may lead to another user."""
    with suppress(OSError):  # The connection may have been reset already.
        client, server = addresses()
        return not (client and server and is_own_listener(client[:2], server[:2]))
    return True


def _require_proof(url: str, encryption: CoordinatorEncryption) -> None:
    """From now on, reach this URL through verified TLS. Raises Unreachable without the Rust core, which that needs."""
    if not has_core():
        raise _unproven(redact(url), "verifying it needs the Rust core") from None
    encryption.foreign_urls.add(url)


def _unproven(url: str, why: str) -> Unreachable:
    return Unreachable(
        f"the token was not sent to {url}: its listener is not known to be this user's or root's, and {why}. Stop "
        "that program, or set WEFT_COORDINATOR; if you trust it, set WEFT_SECRET and WEFT_ENCRYPTION=off",
        url=url,
    )


def _disconnect(answer: httpx.Response) -> None:
    """Shut down a stream's connection. Unlike closing the response, this takes no lock and wakes a blocked reader."""
    if (connection := answer.extensions.get("network_stream")) is not None:
        with suppress(OSError):
            # After `SSLSocket.shutdown`, the reader would receive the ciphertext that is still buffered.
            socket.socket.shutdown(connection.get_extra_info("socket"), socket.SHUT_RDWR)


@contextmanager
def _unsent() -> Iterator[None]:
    """Around a probe: if its connection ends, the request that waits for it has certainly not arrived."""
    try:
        yield
    except Disconnected as error:
        raise Unreachable(error.message) from error


@contextmanager
def _map_errors(url: str, request: Request, timeout_s: float, security: _Security) -> Iterator[_Attempt]:
    """Raise this package's exceptions for transport errors."""
    attempt = _Attempt()
    try:
        yield attempt
    # Under uvloop, anyio raises AttributeError if a new connection is reset at once.
    except (httpx.HTTPError, OSError, AttributeError) as error:
        if attempt.is_answered and not isinstance(error, httpx.HTTPError):
            # The caller's own error while it reads the answer, as from a full disk.
            raise
        shown = redact(request.at or url)
        if security.kind == "cluster" and (refusal := _cluster_tls_failure(error, shown, security)) is not None:
            raise refusal from error
        raise _failure(error, request, shown, timeout_s) from error


def _call(url: str, request: Request, timeout_s: float, security: _Security, failover: Failover) -> dict[str, Any]:
    """The arguments that httpx takes."""
    _check_tls(url, request)
    url, login = _split_login(request.at or url)
    return {
        "method": request.method,
        "url": (_as_https(url) if security.kind == "cluster" else url.rstrip("/")) + request.target,
        "auth": login,
        "headers": _HEADERS | dict(request.headers) | ({} if request.method == "GET" else {ACTOR_HEADER: own_actor()}),
        "content": request.body,
        # A running coordinator accepts at once; a longer wait for the connection would only hide that it is gone.
        "timeout": httpx.Timeout(timeout_s, connect=min(timeout_s, 1.0 if failover.has_others else 2.0)),
    }


def _build(call: dict[str, Any], cookies: httpx.Cookies) -> httpx.Request:
    """The request of a `_call`. A client's `build_request` would copy the URL and the headers several times."""
    return httpx.Request(
        call["method"],
        _parse_url(call["url"]),
        headers=call["headers"],
        content=call["content"],
        cookies=cookies or None,
        extensions={"timeout": call["timeout"].as_dict()},
    )


@lru_cache(_URLS_MAX)
def _parse_url(url: str) -> httpx.URL:
    """Parsing takes a tenth of a request's time, and heartbeats, renewals and polls repeat their URLs."""
    return httpx.URL(url)


def _split_login(url: str) -> tuple[str, tuple[str, str] | None]:
    """The URL without its user and password, and these. httpx logs the URL of each request."""
    if "@" not in url or not (parsed := httpx.URL(url)).userinfo:
        return url, None
    return str(parsed.copy_with(userinfo=b"")), (parsed.username, parsed.password)


def _check_tls(url: str, request: Request) -> None:
    """Raise Unreachable if a request may not go to another coordinator that a follower named.

    The named address may be anywhere, because the coordinator that names it already has the token. But a token sent
    over TLS is never sent without it, even if a coordinator names such an address.
    """
    if request.at is not None and url.lower().startswith("https://") and not request.at.startswith("https://"):
        raise Unreachable(
            f"the coordinator at {redact(url)} names {redact(request.at)} as the writer, which does not use TLS, so "
            "the request is not sent there: set an https:// address in WEFT_ADVERTISE",
            url=redact(request.at),
        )


@lru_cache(COORDINATORS_MAX)
def _as_https(url: str) -> str:
    """An http:// URL for TLS on the same port."""
    parsed = httpx.URL(url)
    return str(parsed.copy_with(scheme="https", port=parsed.port or 80)).rstrip("/")


def _secured(url: str, request: Request, encryption: CoordinatorEncryption) -> tuple[Request, _Security]:
    request, trusted = encryption.authorize(request)
    url = request.at or url
    if url.lower().startswith("https://"):
        return request, _Security("https")
    security = _Security("cluster", trusted) if encryption.wraps(url) else _Security("plain")
    if security.trusted or not encryption.guards(request):
        return request, security
    if url in encryption.foreign_urls:
        return request, _Security("cluster", encryption.trusted(), "foreign")
    return request, security._replace(listener="own")


def _context(security: _Security, encryption: CoordinatorEncryption) -> ssl.SSLContext:
    """A pool's TLS. Loading the trusted authorities takes 25 ms, so only a pool for https:// does it."""
    contexts: dict[str, Callable[[], ssl.SSLContext]] = {
        "plain": partial(ssl.SSLContext, ssl.PROTOCOL_TLS_CLIENT),
        "https": _trusted,
        "cluster": partial(encryption.context, security.trusted),
    }
    return contexts[security.kind]()


def _settings(security: _Security, encryption: CoordinatorEncryption) -> dict[str, Any]:
    """The settings of a client with httpx's own transport."""
    return {
        "verify": _context(security, encryption),
        "limits": httpx.Limits(max_connections=_CONNECTIONS_MAX, max_keepalive_connections=_CONNECTIONS_MAX),
        # A web proxy must not come between machines of a cluster.
        "trust_env": False,
    }


_LARGE_PACKETS = "; if small requests such as /health work, the network drops large packets: check the MTU"


def remedy_without_answer(url: str) -> str:
    """What to do where nothing answers at a coordinator's URL."""
    if is_loopback(httpx.URL(url).host):
        return advice_for_second_user(os.environ) or "start one with `weft up`, or set WEFT_COORDINATOR"
    return "is Weft running on that machine, and is the port open to this one? If it moved, set WEFT_COORDINATOR"


def _trusted() -> ssl.SSLContext:
    return read_authorities(os.environ) or common_authorities()


def _response(answer: httpx.Response) -> Response:
    return Response(status=answer.status_code, headers=headers_of(answer), body=answer.content)


def _failure(error: Exception, request: Request, url: str, timeout_s: float) -> Failed:
    """The exception for a transport error, with the remedies for a coordinator."""
    is_remote = not is_loopback(httpx.URL(url).host)
    if is_remote and isinstance(error, httpx.ConnectTimeout) and "handshake" in str(error):
        # The first message of a handshake with a post-quantum key fills more than one packet.
        return Unreachable(
            f"cannot reach the coordinator at {url}: it accepts connections, but its TLS handshake does not end. "
            f"Either it is paused or overloaded, or the network drops large packets. {MTU_REMEDY}",
            url=url,
        )
    return transport_failure(
        error,
        server="the coordinator",
        url=url,
        request=f"{request.method} {request.target}",
        timeout_s=timeout_s,
        if_silent=f"; {remedy_without_answer(url)}",
        if_slow=_LARGE_PACKETS if is_remote else "",
    )


def _cluster_tls_failure(error: BaseException, url: str, security: _Security) -> WeftError | None:
    """The exception if the peer is not a coordinator of this encrypted cluster. Nothing was sent to it."""
    for one in causes_of(error):
        if isinstance(one, ssl.SSLCertVerificationError) and one.verify_code == _NOT_YET_VALID:
            return Unreachable(f"the certificate of {url} is not valid yet; set this machine's clock", url=url)
        if isinstance(one, ssl.SSLCertVerificationError):
            return BadToken(
                f"the coordinator at {url} has a different secret; `weft join` there prints the correct one. "
                "Quotes around WEFT_SECRET are part of the secret. After a rotation, pass it to `weft secret set` here"
            )
        if isinstance(one, ssl.SSLError) and one.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            if security.listener == "foreign":
                return _unproven(url, "it does not accept TLS")
            return Unreachable(
                f"the cluster is encrypted, and {url} does not accept TLS; upgrade the coordinator, or give a proxy "
                "in front of it an https:// address; WEFT_ENCRYPTION=off sends requests unencrypted",
                url=url,
            )
    return None
