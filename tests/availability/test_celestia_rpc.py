"""Requests to a Celestia node, and the meaning of its answers and errors."""

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from tests.availability.stages import (
    NAMESPACE,
    NAMESPACE_TEXT,
)
from weft.ledger.availability.layers.celestia.node import CelestiaNode
from weft.ledger.availability.layers.celestia.node_errors import CallFailed, Meaning, meaning_of
from weft.ledger.availability.layers.celestia.rpc import Rpc
from weft.model.errors import (
    Disconnected,
    TimedOut,
    Unreachable,
)
from weft.runtime.interfaces import Answer

BLOB = b"a batch"


SEQUENCE = '"expected 6, got 7: incorrect account sequence"'
NOT_FINAL = "transaction is not final and may still execute"
REFUSED = f"broadcast tx error: hash {'AB' * 32} error: "
"""How celestia-app v9, in celestia-node v0.31.4, begins its messages about a refused transaction."""


@pytest.mark.parametrize(
    ("code", "sentence", "meaning"),
    [
        (1, "account for signer celestia1abc not found", Meaning.REFUSED),
        (1, f"{REFUSED}spendable balance 1utia is smaller than 9utia: insufficient funds code: 5", Meaning.REFUSED),
        (1, f"{REFUSED} code: 19", Meaning.UNKNOWN),
        (1, f"{REFUSED} code: 20", Meaning.NOTHING_HAPPENED),
        (1, f"{REFUSED} code: 21", Meaning.REFUSED),
        (1, f"{REFUSED}account sequence mismatch, expected 7, got 6 code: 32", Meaning.NOTHING_HAPPENED),
        (1, f"{REFUSED}the number of shares … exceeds …: blob(s) too large code: 11139", Meaning.REFUSED),
        (1, f"{REFUSED}transaction size exceeds maximum allowed limit code: 11142", Meaning.REFUSED),
        (1, "tx with hash AB was rejected by the node with execution code: 5 and log: short", Meaning.REFUSED),
        (1, "timed out waiting for tx to be included in a block", Meaning.UNKNOWN),
        (1, "broadcast tx error: tx already in mempool", Meaning.UNKNOWN),
        (1, "context deadline exceeded", Meaning.UNKNOWN),
        (1, "account sequence mismatch, expected 1, got 0: incorrect account sequence", Meaning.NOTHING_HAPPENED),
        (1, "blob: over size limit", Meaning.REFUSED),
        (-32700, "request bigger than maximum 16777216 allowed", Meaning.REFUSED),
        (1, "tx with hash AB was evicted from the mempool", Meaning.UNKNOWN),
        (1, f"tx AB at sequence 7 left the mempool with code 32 and log {SEQUENCE}: {NOT_FINAL}", Meaning.UNKNOWN),
        (1, "all getters failed: data not found\ncontext deadline exceeded", Meaning.NO_BLOCK),
        (1, "tx with hash AB was rejected by the node with execution code 11", Meaning.NOTHING_HAPPENED),
        (1, "header: given height is from the future: networkHeight: 1, requestedHeight: 2", Meaning.FUTURE),
        (1, "header: syncing in progress: localHeadHeight: 1, requestedHeight: 2", Meaning.NOTHING_HAPPENED),
        (1, "requested header (1) is below Tail (2)", Meaning.PRUNED),
        (1, "blob: not found", Meaning.NOT_FOUND),
        (1, "share: data not available", Meaning.NOTHING_HAPPENED),
        (1, "missing permission to invoke 'GetAll' (need 'read')", Meaning.REFUSED),
        (-32601, "method 'da.Submit' not found", Meaning.REFUSED),
        (0, "fatal error calling 'blob.Submit': panic", Meaning.UNKNOWN),
        (1, "an unknown sentence", Meaning.UNKNOWN),
    ],
)
def test_meaning_of_node_errors(code: int, sentence: str, meaning: Meaning) -> None:
    assert meaning_of(code, sentence) is meaning


@pytest.mark.parametrize(("code", "is_too_large"), [(5, False), (21, True), (11139, True), (11142, True)])
def test_size_errors_are_recognized(code: int, is_too_large: bool) -> None:
    assert CallFailed(Meaning.REFUSED, f"blob.Submit: {REFUSED} code: {code}").is_too_large is is_too_large


class CannedNode:
    """A node that gives one answer to every request, and records the requests."""

    def __init__(self, answer: Answer | Exception) -> None:
        self._answer = answer
        self.asked: list[tuple[Mapping[str, str], bytes]] = []

    async def send(self, method: str, url: str, **rest: Any) -> Answer:
        self.asked.append((rest["headers"], rest["body"]))
        if isinstance(self._answer, Exception):
            raise self._answer
        return self._answer

    async def close(self) -> None: ...


def error_answer(status: int, code: int, sentence: str) -> Answer:
    body = {"jsonrpc": "2.0", "id": 1, "error": {"code": code, "message": sentence}}
    return Answer(status, {}, msgspec.json.encode(body))


@pytest.mark.parametrize(
    ("outcome", "meaning"),
    [
        (Unreachable("down"), Meaning.NOTHING_HAPPENED),
        # The request may have arrived, so the layer looks for its result before it sends it again.
        (Disconnected("the connection ended"), Meaning.UNKNOWN),
        (TimedOut("no answer"), Meaning.UNKNOWN),
        (Answer(200, {}, b"no JSON"), Meaning.UNKNOWN),
        (Answer(200, {}, b"[]"), Meaning.UNKNOWN),
        (Answer(502, {}, b"Bad Gateway"), Meaning.UNKNOWN),
        (Answer(504, {}, b"Gateway Timeout"), Meaning.UNKNOWN),
        (Answer(429, {}, b"Too Many Requests"), Meaning.NOTHING_HAPPENED),
        (Answer(503, {}, b"Service Unavailable"), Meaning.NOTHING_HAPPENED),
        (Answer(401, {}, b""), Meaning.REFUSED),
        (Answer(413, {}, b""), Meaning.REFUSED),
        # Errors in the request itself come with an HTTP status; the message gives the reason.
        (error_answer(500, -32700, "request bigger than maximum 16777216 allowed"), Meaning.REFUSED),
        (error_answer(400, -32600, "Invalid request"), Meaning.REFUSED),
        (error_answer(500, -32601, "method 'blob.Submit' not found"), Meaning.REFUSED),
        (error_answer(500, 0, "fatal error calling 'blob.Submit': panic in rpc method"), Meaning.UNKNOWN),
        (error_answer(200, 1, "timed out waiting for tx to be included in a block"), Meaning.UNKNOWN),
        (error_answer(200, 1, "incorrect account sequence"), Meaning.NOTHING_HAPPENED),
    ],
)
def test_meaning_of_failed_calls(outcome: Answer | Exception, meaning: Meaning) -> None:
    rpc = Rpc(CannedNode(outcome), "http://node", None, "Authorization")
    with pytest.raises(CallFailed) as failure:
        asyncio.run(rpc.call("blob.Submit", [[], {}], 1_000))
    assert failure.value.meaning is meaning
    assert failure.value.is_too_large == ("bigger" in str(outcome) or "413" in str(outcome))


@pytest.mark.parametrize(
    ("header", "value"), [("Authorization", "Bearer t"), ("authorization", "Bearer t"), ("X-Api-Key", "t")]
)
def test_token_uses_configured_header(header: str, value: str) -> None:
    node = CannedNode(Answer(200, {}, b'{"jsonrpc":"2.0","id":1,"result":null}'))
    asyncio.run(Rpc(node, "http://node", "t", header).call("header.NetworkHead", [], 1_000))
    ((headers, body),) = node.asked
    assert headers[header] == value
    assert msgspec.json.decode(body)["params"] == [], "the parameters are not an empty list"


def test_height_without_blobs_is_empty() -> None:
    node = CannedNode(
        Answer(200, {}, b'[{"id":1,"result":null},{"id":0,"error":{"code":1,"message":"blob: not found"}}]')
    )
    read = CelestiaNode(Rpc(node, "http://node", None, "Authorization"), NAMESPACE).blobs([7, 8], 1_000)
    assert asyncio.run(read) == [[], []]


@pytest.mark.parametrize(("price", "options"), [(None, {}), (0.01, {"gas_price": 0.01, "is_gas_price_set": True})])
def test_gas_price_is_sent_with_its_flag(price: float | None, options: dict[str, object]) -> None:
    node = CannedNode(Answer(200, {}, b'{"jsonrpc":"2.0","id":1,"result":7}'))
    put = CelestiaNode(Rpc(node, "http://node", None, "Authorization"), NAMESPACE).submit(
        [(BLOB, bytes(32))], price, 1_000
    )
    assert asyncio.run(put) == 7
    ((_, body),) = node.asked
    ((blob,), given) = msgspec.json.decode(body)["params"]
    assert (given, blob["namespace"], blob["share_version"]) == (options, NAMESPACE_TEXT, 0)


@pytest.mark.parametrize(
    "body", [b"null", b"7", b'[{"id":[]}]', b'{"error":%s}' % (b"[" * 900 + b"]" * 900)], ids=range(4)
)
def test_malformed_answer_to_several_calls_fails(body: bytes) -> None:
    node = CelestiaNode(Rpc(CannedNode(Answer(200, {}, body)), "http://node", None, "Authorization"), NAMESPACE)
    with pytest.raises(CallFailed, match=r"no response|invalid JSON"):
        asyncio.run(node.blobs([1], 1_000))


def test_blob_whose_version_is_no_integer_is_foreign() -> None:
    answer = Answer(200, {}, b'[{"id":0,"result":[{"data":"YQ==","share_version":0.0}]}]')
    node = CelestiaNode(Rpc(CannedNode(answer), "http://node", None, "Authorization"), NAMESPACE)
    assert asyncio.run(node.blobs([1], 1_000)) == [[(0, b"a", None)]]


def test_absurd_height_is_refused() -> None:
    answer = Answer(200, {}, b'{"result":%d}' % 2**64)
    node = CelestiaNode(Rpc(CannedNode(answer), "http://node", None, "Authorization"), NAMESPACE)
    with pytest.raises(CallFailed, match="no height"):
        asyncio.run(node.submit([], None, 1_000))


def test_long_error_is_classified_at_once() -> None:
    assert meaning_of(1, REFUSED * 100_000) is Meaning.UNKNOWN
    assert meaning_of(1, f"{REFUSED} code: {'9' * 5_000}") is Meaning.NOTHING_HAPPENED
