"""The HTTP interface of the test double: answers like a node, and reads JSON-RPC like the node's library.

Errors in the request itself are answered with 400 or 500 and a JSON error, errors of the node with 200 and code 1.
Requests that are refused before they are read get plain text.
"""

import asyncio
import base64
import hashlib
import hmac
import json
import time
from collections import Counter
from typing import Any, Final

from weft.api.server.asgi import Receive, Scope, Send
from weft.testing.celestia.chain import ChainDouble
from weft.testing.celestia.methods import METHODS, NodeError, Permission, WrongRequest

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
_BLOCK_READS: Final = frozenset({"blob.Get", "blob.GetAll", "share.GetNamespaceData"})
_PARSE_ERROR: Final = -32700
_INVALID_REQUEST: Final = -32600
_METHOD_NOT_FOUND: Final = -32601
_INVALID_PARAMS: Final = -32602


def mint_token(secret: bytes, *allow: str, expires_at_s: float | None = None) -> str:
    """Create a token like a node's: a JWT signed with HS256 that allows these permissions."""
    claims: dict[str, Any] = {"Allow": list(allow), "Nonce": "", "ExpiresAt": "0001-01-01T00:00:00Z"}
    if expires_at_s is not None:
        claims["ExpiresAt"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires_at_s))
    head = _format(json.dumps({"alg": "HS256", "typ": "JWT"}).encode())
    body = _format(json.dumps(claims).encode())
    return f"{head}.{body}.{_format(hmac.digest(secret, f'{head}.{body}'.encode(), hashlib.sha256))}"


class NodeDouble:
    """An ASGI application that answers like a node. Its attributes may be changed while it runs.

    With `secret` None no token is needed, as with `--rpc.skip-auth`. `latency_ms` delays each answer. `status` answers
    everything with this status (429 or 503) and plain text. With `is_syncing` the node is behind the network.
    `height_ms` is the time that it takes to read a block; the calls of one request take it one after the other.
    """

    def __init__(self, chain: ChainDouble, secret: bytes | None, *, connections_max: int = 500) -> None:
        self.chain = chain
        self.latency_ms = 0
        self.height_ms = 0
        self.status: int | None = None
        self.is_syncing = False
        self.calls: Counter[str] = Counter()
        self._secret = secret
        self._connections_max = connections_max
        self._open = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        assert scope["type"] == "http", "only HTTP is supported"
        if self.status is not None or self._open >= self._connections_max:
            status = self.status or 503
            text = {429: b"Too Many Requests\n", 503: b"Service Unavailable\n"}.get(status, b"error\n")
            await _answer(send, status, text, b"text/plain; charset=utf-8")
            return
        self._open += 1
        try:
            status, body = await self._serve(scope, receive)
        finally:
            self._open -= 1
        await _answer(send, status, body, b"application/json" if body.startswith((b"{", b"[")) else b"text/plain")

    async def produce_blocks(self, block_ms: int) -> None:
        """Produce blocks regularly, for ever."""
        while True:
            await asyncio.sleep(block_ms / 1_000)
            self.chain.produce()

    async def _serve(self, scope: Scope, receive: Receive) -> tuple[int, bytes]:
        if self.latency_ms:
            await asyncio.sleep(self.latency_ms / 1_000)
        allowed = self._allowed(dict(scope["headers"]).get(b"authorization"))
        if allowed is None:
            return 401, b""
        if scope["method"] != "POST":
            return 405, b"method not allowed\n"
        body = b""
        while True:
            message = await receive()
            body += message.get("body", b"")
            if len(body) > BODY_BYTES_MAX:
                return _protocol(_PARSE_ERROR, f"request bigger than maximum {BODY_BYTES_MAX} allowed")
            if not message.get("more_body"):
                break
        try:
            asked = json.loads(body)
        except ValueError as error:
            return _protocol(_PARSE_ERROR, f"unmarshaling request: {error}")
        if isinstance(asked, list):
            if not asked:
                return _protocol(_INVALID_REQUEST, "Invalid request")
            answers = [await self._answer_one(one, allowed) for one in asked]
            return 200, json.dumps([answer for _, answer in answers]).encode()
        status, answer = await self._answer_one(asked, allowed)
        return status, json.dumps(answer).encode()

    async def _answer_one(self, asked: Any, allowed: frozenset[str]) -> tuple[int, dict[str, Any]]:
        number = asked.get("id") if isinstance(asked, dict) else None
        if not isinstance(asked, dict) or not isinstance(asked.get("method"), str):
            return 400, _error(number, _INVALID_REQUEST, "Invalid request")
        name, params = asked["method"], asked.get("params")
        self.calls[name] += 1
        method = METHODS.get(name)
        if method is None:
            return 500, _error(number, _METHOD_NOT_FOUND, f"method '{name}' not found")
        if method.is_subscription:
            return 500, _error(
                number, _METHOD_NOT_FOUND, f"method '{name}' not supported in this mode (no out channel support)"
            )
        if not isinstance(params, list) or len(params) != method.param_count:
            given = len(params) if isinstance(params, list) else 0
            return 500, _error(
                number,
                _INVALID_PARAMS,
                f"wrong param count (method '{name}'): {given} != {method.param_count}",
            )
        if method.permission.value not in allowed:
            short = name.partition(".")[2]
            said = f"missing permission to invoke '{short}' (need '{method.permission.value}')"
            return 200, _error(number, 1, said)
        if self.height_ms and name in _BLOCK_READS:
            await asyncio.sleep(self.height_ms / 1_000)
        try:
            return 200, {"jsonrpc": "2.0", "result": await method.answer(self, params), "id": number}
        except NodeError as error:
            return 200, _error(number, 1, str(error))
        except WrongRequest as error:
            return 500, _error(number, _PARSE_ERROR, f"unmarshaling params for '{name}' {error}")
        except (AttributeError, TypeError) as error:
            # Corresponds to a nil pointer in a node written in Go.
            return 500, _error(number, 0, f"fatal error calling '{name}': panic in rpc method '{name}': {error}")

    def _allowed(self, authorization: bytes | None) -> frozenset[str] | None:
        """The permissions of a request, or None for an invalid token."""
        every = frozenset(permission.value for permission in Permission)
        if self._secret is None:
            return every
        if authorization is None:
            return frozenset({Permission.PUBLIC.value})
        text = authorization.decode("latin-1")
        parts = text.removeprefix("Bearer ").split(".")
        if not text.startswith("Bearer ") or len(parts) != 3:
            return None
        head, body, seal = parts
        expected = _format(hmac.digest(self._secret, f"{head}.{body}".encode(), hashlib.sha256))
        if not hmac.compare_digest(seal, expected):
            return None
        claims = json.loads(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
        expires = str(claims.get("ExpiresAt", ""))
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        if expires and not expires.startswith("0001-") and expires < now:
            return None
        return every & frozenset(claims.get("Allow", ()))


def _protocol(code: int, said: str) -> tuple[int, bytes]:
    status = 400 if code == _INVALID_REQUEST else 500
    return status, json.dumps(_error(None, code, said)).encode()


def _error(number: Any, code: int, said: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "error": {"code": code, "message": said}, "id": number}


def _format(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


async def _answer(send: Send, status: int, body: bytes, media_type: bytes) -> None:
    headers = [(b"content-type", media_type), (b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
