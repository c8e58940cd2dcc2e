"""The test double of a Celestia node follows the rules of a real node: authentication, errors, heights and pruning."""

import asyncio
import base64
import json
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.availability.celestia_questions import RECORDED, ask_all
from tests.availability.stages import NAMESPACE, NODE_SECRET, open_stage
from weft.ledger.availability.layers.celestia.commitment import share_commitment
from weft.testing.celestia import ChainDouble, NodeDouble, mint_token

SECRET = b"secret"
TEXT = base64.b64encode(NAMESPACE).decode()
DATA = b"hello"
MARK = base64.b64encode(share_commitment(NAMESPACE, DATA)).decode()
BLOB = {"namespace": TEXT, "data": base64.b64encode(DATA).decode(), "share_version": 0, "commitment": MARK, "index": -1}
WRITER = mint_token(SECRET, "public", "read", "write")


class Caller:
    """A client that sends arbitrary requests."""

    def __init__(self, node: NodeDouble) -> None:
        self.node = node
        self.chain = node.chain
        self._client = httpx.AsyncClient(transport=httpx.ASGITransport(app=node), base_url="http://node")

    async def send(self, body: Any, token: str | None = WRITER, method: str = "POST") -> httpx.Response:
        headers = {} if token is None else {"authorization": f"Bearer {token}"}
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        return await self._client.request(method, "/", content=content, headers=headers)

    async def call(self, method: str, *params: Any, token: str | None = WRITER) -> Any:
        answer = await self.send({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, token)
        reply = answer.json()
        assert ("error" in reply) is not ("result" in reply), "one or the other"
        return reply["error"] if "error" in reply else reply["result"]

    async def submit(self, *blobs: Any, options: Any = None, token: str | None = WRITER) -> Any:
        submission = asyncio.ensure_future(self.call("blob.Submit", list(blobs), options or {}, token=token))
        await asyncio.sleep(0.01)
        self.chain.produce()
        return await submission


def run_with_node(scenario: Callable[[Caller], Awaitable[None]], *, secret: bytes | None = SECRET) -> None:
    async def run_scenario() -> None:
        async with asyncio.timeout(10):
            await scenario(Caller(NodeDouble(ChainDouble(), secret)))

    asyncio.run(run_scenario())


def test_submission_returns_height_after_block() -> None:
    async def scenario(caller: Caller) -> None:
        height = await caller.submit(BLOB)
        assert height == 2
        assert await caller.call("blob.Get", 2, TEXT, MARK) == {**BLOB, "index": 0}
        assert (await caller.call("blob.GetAll", 2, [TEXT]))[0]["commitment"] == MARK

    run_with_node(scenario)


def test_header_heights_are_strings_and_sync_state_numbers() -> None:
    async def scenario(caller: Caller) -> None:
        assert (await caller.call("header.NetworkHead"))["header"]["height"] == "1"
        assert (await caller.call("header.SyncState"))["to_height"] == 1

    run_with_node(scenario)


@pytest.mark.parametrize(
    ("allow", "method", "params", "need"),
    [
        ((), "blob.GetAll", (1, [TEXT]), "read"),
        (("public", "read"), "blob.Submit", ([BLOB], {}), "write"),
        (("public", "read", "write"), "node.Info", (), "admin"),
    ],
)
def test_method_needs_permission_of_token(
    allow: tuple[str, ...], method: str, params: tuple[Any, ...], need: str
) -> None:
    async def scenario(caller: Caller) -> None:
        token = mint_token(SECRET, *allow) if allow else None
        error = await caller.call(method, *params, token=token)
        assert error == {
            "code": 1,
            "message": f"missing permission to invoke '{method.partition('.')[2]}' (need '{need}')",
        }

    run_with_node(scenario)


@pytest.mark.parametrize(
    "token", ["nonsense", mint_token(b"another", "read"), mint_token(SECRET, "read", expires_at_s=time.time() - 60)]
)
def test_invalid_token_is_401_before_parsing(token: str) -> None:
    async def scenario(caller: Caller) -> None:
        assert (await caller.send(b"not even JSON", token)).status_code == 401

    run_with_node(scenario)


def test_node_without_secret_needs_no_token() -> None:
    async def scenario(caller: Caller) -> None:
        assert await caller.call("node.Info", token=None)

    run_with_node(scenario, secret=None)


@pytest.mark.parametrize(
    ("body", "status", "code", "message"),
    [
        (b"{", 500, -32700, "unmarshaling"),
        (b"[]", 400, -32600, "Invalid request"),
        (b'{"id": 1}', 400, -32600, "Invalid request"),
        ({"id": 1, "method": "da.Submit", "params": []}, 500, -32601, "method 'da.Submit' not found"),
        ({"id": 1, "method": "blob.Subscribe", "params": [TEXT]}, 500, -32601, "no out channel support"),
        ({"id": 1, "method": "blob.GetAll", "params": [1]}, 500, -32602, "wrong param count"),
        ({"id": 1, "method": "blob.GetAll", "params": {"height": 1}}, 500, -32602, "wrong param count"),
        ({"id": 1, "method": "blob.GetAll", "params": ["1", [TEXT]]}, 500, -32700, "uint64"),
        (b"x" * (16 * 1024 * 1024 + 1), 500, -32700, "request bigger than maximum"),
    ],
)
def test_invalid_request_gives_json_error_and_status(body: Any, status: int, code: int, message: str) -> None:
    async def scenario(caller: Caller) -> None:
        answer = await caller.send(body)
        assert answer.status_code == status
        assert answer.json()["error"]["code"] == code
        assert message in answer.json()["error"]["message"]

    run_with_node(scenario)


def test_batch_is_answered_call_by_call() -> None:
    async def scenario(caller: Caller) -> None:
        calls = [{"id": number, "method": "blob.GetAll", "params": [number, [TEXT]]} for number in (1, 9)]
        one, other = (await caller.send(calls)).json()
        assert (one["id"], one["result"]) == (1, None)
        assert "from the future: networkHeight: 1, requestedHeight: 9" in other["error"]["message"]

    run_with_node(scenario)


def test_price_needs_its_flag() -> None:
    async def scenario(caller: Caller) -> None:
        assert await caller.submit(BLOB, options={"gas_price": 1e9}) == 2

    run_with_node(scenario)


def test_heights_below_tail_are_pruned() -> None:
    async def scenario(caller: Caller) -> None:
        await caller.submit(BLOB)
        caller.chain.produce()
        caller.chain.prune(3)
        error = await caller.call("blob.GetAll", 2, [TEXT])
        assert error["message"] == "requested header (2) is below Tail (3)"
        assert (await caller.call("header.Tail"))["header"]["height"] == "3"

    run_with_node(scenario)


def test_chain_file_ignores_torn_line(tmp_path: Path) -> None:
    async def scenario(_: Caller) -> None:
        chain = ChainDouble(file=tmp_path / "chain")
        chain.submit([BLOB])
        chain.produce()
        chain.close()
        with (tmp_path / "chain").open("a") as file:
            file.write('{"height": 3, "blo')
        back = ChainDouble(file=tmp_path / "chain")
        assert (back.head, back.blobs(2)) == (2, [BLOB])
        assert back.produce() == 3
        back.close()

    run_with_node(scenario)


def test_double_answers_as_a_real_node_did(tmp_path: Path) -> None:
    async def answers() -> dict[str, Any]:
        async with open_stage("celestia", tmp_path) as stage:
            tokens = (mint_token(NODE_SECRET, "public", "read", *more) for more in (["write"], []))
            return await ask_all(stage.running.url, *tokens)

    assert asyncio.run(answers()) == json.loads(RECORDED.read_text())
