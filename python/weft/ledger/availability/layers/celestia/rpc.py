"""JSON-RPC 2.0 for a Celestia node: positional parameters, and a bearer token. `node_errors` has what errors mean."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from weft.ledger.availability.layers.celestia.node_errors import CallFailed, Meaning, failure_by_status, failure_of
from weft.model.constants import MIB
from weft.model.decoding import decode_json
from weft.model.errors import Disconnected, TimedOut, Unreachable
from weft.runtime.interfaces import Http

CELESTIA_ANSWER_BYTES_MAX: Final = 64 * MIB
"""The largest answer of a node: more than a block's whole namespace, as base64 in JSON."""


class Rpc:
    """Calls to one node."""

    def __init__(self, http: Http, url: str, token: str | None, auth_header: str) -> None:
        self._http = http
        self._url = url
        self._headers = {"content-type": "application/json"}
        if token is not None:
            # Providers with their own header expect the token without `Bearer`.
            bare = auth_header.lower() != "authorization"
            self._headers[auth_header] = token if bare else f"Bearer {token}"

    async def call(self, method: str, params: Sequence[Any], timeout_ms: int) -> Any:
        """The result of a call, which may be None. Raises `CallFailed`."""
        body = msgspec.json.encode(_request(1, method, params))
        return _result(method, self._decode(method, await self._post(method, body, timeout_ms)))

    async def call_each(self, method: str, params: Sequence[Sequence[Any]], timeout_ms: int) -> list[Any]:
        """The results of several calls of one method, sent together. A failed call gives its `CallFailed`."""
        body = msgspec.json.encode([_request(number, method, one) for number, one in enumerate(params)])
        decoded = self._decode(method, await self._post(method, body, timeout_ms))
        if isinstance(decoded, dict):
            # A single answer means that the node processed none of the calls.
            return [failure_of(method, decoded)] * len(params)
        replies = decoded if isinstance(decoded, list) else []
        by_number = {one["id"]: one for one in replies if isinstance(one, dict) and isinstance(one.get("id"), int)}
        results: list[Any] = []
        for number in range(len(params)):
            try:
                results.append(_result(method, by_number.get(number)))
            except CallFailed as error:
                results.append(error)
        return results

    async def _post(self, method: str, body: bytes, timeout_ms: int) -> bytes:
        try:
            answer = await self._http.send(
                "POST",
                self._url,
                headers=self._headers,
                body=body,
                timeout_ms=max(1, timeout_ms),
                answer_bytes_max=CELESTIA_ANSWER_BYTES_MAX,
            )
        except Unreachable as error:
            raise CallFailed(Meaning.NOTHING_HAPPENED, f"cannot reach the Celestia node at {self._url}") from error
        except (TimedOut, Disconnected) as error:
            raise CallFailed(Meaning.UNKNOWN, f"{method}: {error.message}") from error
        # A node answers invalid requests with 400 or 500 and a JSON error, and everything else with 200.
        if answer.status != 200 and not (answer.status in (400, 500) and answer.body.startswith(b"{")):
            raise failure_by_status(method, answer)
        return answer.body

    def _decode(self, method: str, body: bytes) -> Any:
        try:
            return decode_json(body, object)
        except msgspec.DecodeError as error:
            raise CallFailed(Meaning.UNKNOWN, f"{method}: {self._url} returned invalid JSON") from error


def _request(number: int, method: str, params: Sequence[Any]) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": number, "method": method, "params": list(params)}


def _result(method: str, reply: Any) -> Any:
    if not isinstance(reply, dict):
        raise CallFailed(Meaning.UNKNOWN, f"no response to {method}")
    if reply.get("error") is not None:
        raise failure_of(method, reply)
    return reply.get("result")
