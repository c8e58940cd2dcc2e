"""Every route of a coordinator with nodes and a region. An input is a path with its query, a line end, and a body."""

import asyncio
import atexit
import json
import re
from contextlib import AsyncExitStack
from functools import partial
from typing import Any
from urllib.parse import quote_from_bytes, unquote, urlencode

from msgspec import inspect

from tests.api_client import ApiClient, FakeLender, running_coordinator
from tests.fuzz.running import Parser
from weft.api.routes import ROUTES, Route
from weft.model.errors import Internal, Rejected
from weft.model.shortening import MESSAGE_LENGTH_MAX

_TEXTS = ("a", "r" + "0" * 16, "a" + "0" * 16, "p" + "0" * 16, "00000000000000a1", "ab" * 32, "ab" * 64, "http://a:1")
_BY_NAME = {"address": "http://a:1", "timestamp": "2025-09-30T22:00:00Z", "rdma_gid": "fe80::1", "gpa": "0x1000"}
_REQUESTS_EACH = 200
"""Then the coordinator is replaced, because requests delete the cluster, and fill the log."""


class _Server:
    def __init__(self) -> None:
        self._loop, self._stack, self._count = asyncio.new_event_loop(), AsyncExitStack(), 0
        atexit.register(lambda: self._loop.run_until_complete(self._stack.aclose()))

    def ask(self, method: str, content: bytes) -> None:
        if self._count % _REQUESTS_EACH == 0:
            self._client = self._loop.run_until_complete(self._restart())
        self._count += 1
        sent = self._loop.run_until_complete(_send(self._client, method, content))
        if sent and sent[0]["status"] >= 400:
            body = sent[1]["body"]
            assert len(body) < 8 * MESSAGE_LENGTH_MAX, "a refusal repeats its input"
            assert json.loads(body)["code"] != Internal.code, self._client.log.getvalue()[-2_000:]
            raise Rejected("the request was refused")

    async def _restart(self) -> ApiClient:
        await self._stack.aclose()
        client: ApiClient = await self._stack.enter_async_context(running_coordinator(home=False))
        lenders = FakeLender(client, "a"), FakeLender(client, "1")
        await client.create_cluster(*lenders)
        await client.create_ready_region("a", 1, *lenders)
        return client


def parsers() -> list[Parser]:
    server = _Server()
    return [
        Parser(route.operation, partial(server.ask, route.method), _seeds(route), accepts_seeds=False)
        for route in ROUTES
    ]


async def _send(client: ApiClient, method: str, content: bytes) -> list[dict[str, Any]]:
    """What the coordinator sends before it waits for something."""
    target, _, body = content.partition(b"\n")
    path, _, query = quote_from_bytes(target[:60_000], bytes(range(33, 127))).partition("?")
    scope = {"type": "http", "method": method, "path": unquote(path), "raw_path": path.encode()}
    scope |= {"query_string": query.encode(), "headers": [(b"host", b"localhost")], "client": ("127.0.0.1", 1)}
    received: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})
    sent: list[dict[str, Any]] = []

    async def send(message: dict[str, Any]) -> None:
        sent.append(message)

    answering = asyncio.ensure_future(client.coordinator.app(scope, received.get, send))
    for _ in range(50):
        await asyncio.sleep(0)
        if answering.done():
            answering.result()
            break
    answering.cancel()
    return sent


def _seeds(route: Route) -> list[bytes]:
    """A request with the required fields, and one with all."""
    seeds = []
    for is_full in (False, True):
        query, body = (kind and _example(inspect.type_info(kind), "", is_full) for kind in (route.query, route.body))
        path = re.sub(r"\{(\w+)\}", lambda found: _BY_NAME.get(found[1], "a"), route.path)
        seeds.append(f"{path}?{urlencode({'at_least': 1} | (query or {}))}\n{json.dumps(body)}".encode())
    return seeds


def _example(kind: inspect.Type, name: str, is_full: bool) -> Any:
    match kind:
        case inspect.Metadata():
            return _example(kind.type, name, is_full)
        case inspect.StructType():
            fields = [field for field in kind.fields if is_full or field.required]
            return {field.encode_name: _example(field.type, field.name, is_full) for field in fields}
        case inspect.UnionType():
            return _example(kind.types[0], name, is_full)
        case inspect.ListType() | inspect.VarTupleType() | inspect.SetType() | inspect.FrozenSetType():
            return [_example(kind.item_type, name, is_full)]
        case inspect.DictType():
            return {"a": _example(kind.value_type, name, is_full)}
        case inspect.StrType():
            return _BY_NAME.get(name) or next((text for text in _TEXTS if re.search(kind.pattern or "", text)), "a")
        case inspect.EnumType():
            return next(iter(kind.cls)).value
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.IntType() | inspect.FloatType():
            return kind.ge or 1
        case inspect.BoolType():
            return False
    return None
