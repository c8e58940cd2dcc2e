"""Asks a Celestia node right and wrong questions, and sums up its answers so that those of two nodes can be
compared."""

import base64
import os
import re
from pathlib import Path
from typing import Any

import httpx

from weft.ledger.availability.layers.celestia.commitment import share_commitment
from weft.model.celestia_namespace import parse_namespace

RECORDED = Path(__file__).parents[1] / "vectors" / "celestia_node_answers.json"
"""What celestia-node v0.32.1 answered. `python -m tests.process.real_celestia` writes it."""

_NAMESPACE = parse_namespace("00" * 19 + "77" * 10)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _blob(data: bytes, **others: object) -> dict[str, object]:
    mark = share_commitment(_NAMESPACE, data or b"x")
    return {
        "namespace": _text(_NAMESPACE),
        "data": _text(data),
        "share_version": 0,
        "commitment": _text(mark),
        "index": -1,
        **others,
    }


def _shape(result: Any) -> Any:
    if isinstance(result, dict):
        return sorted(result)
    return [_shape(one) for one in result] if isinstance(result, list) else type(result).__name__


async def ask_all(url: str, writer: str, reader: str) -> dict[str, Any]:
    """For each question the status, and the result's shape or the error's code and text. The arguments are tokens."""
    answers: dict[str, Any] = {}
    async with httpx.AsyncClient(timeout=120, trust_env=False) as http:

        async def ask(name: str, method: str, *params: object, token: str | None = writer) -> Any:
            headers = {} if token is None else {"authorization": f"Bearer {token}"}
            answer = await http.post(
                url, json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, headers=headers
            )
            body = answer.json() if answer.content.startswith(b"{") else {}
            if error := body.get("error"):
                answers[name] = [
                    answer.status_code,
                    error["code"],
                    re.sub(r"[0-9A-Fa-f]{32,}|(?<!code: )(?<!\d)\d+", "N", error["message"]),
                ]
            else:
                answers[name] = [answer.status_code, _shape(body.get("result"))]
            return body.get("result")

        blob, namespace = _blob(b"hello"), _text(_NAMESPACE)
        height = await ask("submit", "blob.Submit", [blob], {})
        await ask("wait for the header", "header.WaitForHeight", height)
        await ask("get", "blob.Get", height, namespace, blob["commitment"])
        await ask("get all", "blob.GetAll", height, [namespace])
        await ask("get all of an empty namespace", "blob.GetAll", height, [_text(bytes(19) + b"\x78" * 10)])
        await ask("get an unknown blob", "blob.Get", height, namespace, _text(bytes(32)))
        await ask("get at height 0", "blob.GetAll", 0, [namespace])
        await ask("get in the future", "blob.GetAll", height + 10**6, [namespace])
        await ask("get at a height that is text", "blob.GetAll", "one", [namespace])
        await ask("submit again", "blob.Submit", [blob], {})
        await ask("submit one blob twice at once", "blob.Submit", [blob, blob], {})
        await ask("submit 2 MiB", "blob.Submit", [_blob(os.urandom(2 << 20))], {})
        await ask("submit 9 MiB", "blob.Submit", [_blob(os.urandom(9 << 20))], {})
        await ask("submit 13 MiB", "blob.Submit", [_blob(bytes(13 << 20))], {})
        await ask("submit nothing", "blob.Submit", [], {})
        await ask("submit an empty blob", "blob.Submit", [_blob(b"")], {})
        await ask("submit without options", "blob.Submit", [blob], None)
        await ask("submit with a wrong commitment", "blob.Submit", [_blob(b"other", commitment=blob["commitment"])], {})
        await ask("submit to a reserved namespace", "blob.Submit", [_blob(b"x", namespace=_text(bytes(29)))], {})
        await ask("submit at a low price", "blob.Submit", [blob], {"gas_price": 1e-9, "is_gas_price_set": True})
        await ask("submit at a high price", "blob.Submit", [blob], {"gas_price": 1.0, "is_gas_price_set": True})
        await ask(
            "submit beyond the account's funds", "blob.Submit", [blob], {"gas_price": 1e9, "is_gas_price_set": True}
        )
        await ask("submit as a reader", "blob.Submit", [blob], {}, token=reader)
        for method in ("NetworkHead", "Tail", "SyncState"):
            await ask(method, f"header.{method}", token=reader)
        await ask("no token", "header.NetworkHead", token=None)
        await ask("a wrong token", "header.NetworkHead", token=writer[:-4] + "AAAA")
        await ask("too many parameters", "header.NetworkHead", 1)
        await ask("an unknown method", "header.Nothing")
    return answers
