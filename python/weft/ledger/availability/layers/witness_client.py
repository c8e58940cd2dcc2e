"""The HTTP client for a witness, and the meaning of its answers.

The difficult case is a failed put. If no connection was made, or the server says that it stored nothing, nothing
happened (`LayerFailed`). If the answer was lost, or the server does not know the outcome, the blob may be stored
(`LayerUnknown`). Putting it again is harmless and settles the question.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from weft.api.fields import Count
from weft.api.witness import LAYER_LIST_MAX, BlobKept, BlobList
from weft.ledger.availability.layer import Commitment, commit_to
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.decoding import UNDECODABLE
from weft.model.errors import (
    BlobDamaged,
    BlobMissing,
    Disconnected,
    LayerFailed,
    LayerRefused,
    LayerUnknown,
    TimedOut,
    Unreachable,
)
from weft.runtime.interfaces import Answer, Http

_LIST_LINE_BYTES: Final = 256
_CONTROL_BYTES_MAX: Final = LAYER_LIST_MAX * _LIST_LINE_BYTES
"""The largest answer that is not a blob: a full page of the list."""


class ServerHealth(msgspec.Struct, frozen=True, kw_only=True):
    """What a coordinator needs of a server's health: its state, and a validator's name and key."""

    status: str
    height: Count
    validator_id: str = ""
    public_key: str = ""


class BlobServer:
    """One server. Every request ends within its timeout."""

    def __init__(self, http: Http, url: str, token: str | None, layer: str) -> None:
        self._http = http
        self._layer = layer
        self._headers: dict[str, str] = {} if token is None else {"authorization": f"Bearer {token}"}
        self.url = url

    async def put(self, commitment: Commitment, blob: bytes, headers: Mapping[str, str], timeout_ms: int) -> BlobKept:
        """Put a blob. Raises `LayerFailed`, `LayerUnknown`, `LayerRefused`."""
        try:
            answer = await self._send("PUT", f"/blob/{commitment}", blob, headers, timeout_ms)
        except Unreachable as error:
            raise self._failed("cannot be reached") from error
        except (Disconnected, TimedOut) as error:
            raise self._unknown(commitment, "did not respond") from error
        match answer.status:
            case 200:
                try:
                    put = self._decode(answer, BlobKept, "to a put")
                except LayerFailed as error:
                    raise self._unknown(commitment, "sent an invalid response") from error
                if put.commitment != commitment:
                    raise self._unknown(commitment, f"responded about {put.commitment}")
                return put
            case 500 | 502 | 504:
                raise self._unknown(commitment, f"answered {answer.status}")
            case _:
                raise self._refusal(answer)

    async def get(self, commitment: Commitment, timeout_ms: int) -> bytes:
        """Return a blob, verified. Raises `BlobMissing`, `BlobDamaged`, `LayerFailed`."""
        answer = await self._ask(f"/blob/{commitment}", timeout_ms)
        if answer.status == 404:
            raise BlobMissing(f"{self.url} has no blob {commitment}", layer=self._layer, commitment=commitment)
        if answer.status == 200 and commit_to(answer.body) == commitment:
            return answer.body
        if answer.status in (200, 502):
            raise BlobDamaged(
                f"{self.url} returned damaged bytes for blob {commitment}", layer=self._layer, commitment=commitment
            )
        raise self._refusal(answer)

    async def list(self, after: int, count_max: int, timeout_ms: int) -> BlobList:
        """List the blobs above a height. Raises `LayerFailed`."""
        answer = await self._ask(f"/blobs?from={after}&limit={min(count_max, LAYER_LIST_MAX)}", timeout_ms)
        if answer.status != 200:
            raise self._refusal(answer)
        page = self._decode(answer, BlobList, "to a list request")
        heights = [after, *(line.height for line in page.blobs)]
        if heights != sorted(set(heights)) or page.next != heights[-1]:
            raise self._failed("listed blobs out of order")
        if not page.blobs and not page.is_end:
            raise self._failed("returned an empty list although more blobs follow")
        return page

    async def health(self, timeout_ms: int) -> ServerHealth:
        """Its state. Raises `LayerFailed` when it cannot store a blob now."""
        answer = await self._ask("/health", timeout_ms)
        if answer.status != 200:
            raise self._refusal(answer)
        return self._decode(answer, ServerHealth, "to a health check")

    async def _ask(self, target: str, timeout_ms: int) -> Answer:
        try:
            return await self._send("GET", target, b"", {}, timeout_ms)
        except (Unreachable, Disconnected, TimedOut) as error:
            raise self._failed("did not respond") from error

    async def _send(self, method: str, target: str, body: bytes, headers: Mapping[str, str], timeout_ms: int) -> Answer:
        return await self._http.send(
            method,
            self.url + target,
            headers={**self._headers, **headers},
            body=body,
            timeout_ms=max(1, timeout_ms),
            answer_bytes_max=max(LAYER_BLOB_BYTES_MAX, _CONTROL_BYTES_MAX),
        )

    def _decode[T](self, answer: Answer, kind: type[T], what: str) -> T:
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except UNDECODABLE as error:
            raise self._failed(f"responded {what} in an unknown format") from error

    def _refusal(self, answer: Answer) -> LayerFailed:
        """The error for an unsuccessful status; its class says whether a retry may help."""
        message = f"answered {answer.status}{_sentence(answer.body)}"
        if answer.status in (401, 403):
            return LayerRefused(
                f"{self.url} does not accept this coordinator's token ({answer.status}); correct it",
                layer=self._layer,
                url=self.url,
            )
        if 400 <= answer.status < 500 and answer.status not in (408, 429):
            return LayerRefused(f"{self.url} {message}", layer=self._layer, url=self.url)
        return self._failed(message)

    def _failed(self, what: str) -> LayerFailed:
        return LayerFailed(f"{self.url} {what}", layer=self._layer, url=self.url)

    def _unknown(self, commitment: Commitment, what: str) -> LayerUnknown:
        return LayerUnknown(
            f"{self.url} {what}, so blob {commitment} may or may not be stored there; put it again",
            layer=self._layer,
            url=self.url,
            commitment=commitment,
        )


def _sentence(body: bytes) -> str:
    """The message of an error answer, if it has one."""
    try:
        message = msgspec.json.decode(body)
    except UNDECODABLE:
        return ""
    text = message.get("error") if isinstance(message, dict) else None
    return f": {text[:256]}" if isinstance(text, str) else ""
