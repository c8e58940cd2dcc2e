"""Objects in transfer: the node hears from a client for as long as a chunk travels."""

import hashlib
import threading
from collections.abc import Callable
from typing import Any

import pytest

from weft.client.objects.object_content import BufferSink, BytesSource
from weft.dataplane.object_messages import (
    Answer,
    Fetch,
    Granted,
    Keep,
    Offer,
    Stage,
    Staged,
    Succeeded,
    decode_request,
    encode,
)
from weft.dataplane.object_store_client import Holder
from weft.model.object import ObjectHash

CONTENT = bytes(2 << 20)
HASH = ObjectHash(hashlib.sha256(CONTENT).hexdigest())


class SlowLink:
    """A connection to a node on which a chunk travels until the node has received a keep-alive."""

    def __init__(self) -> None:
        self.kept = threading.Event()

    def ask(self, topic: int, question: bytes, *, timeout: float | None = None) -> bytes:
        return encode(self._answer(decode_request(question)))

    def _answer(self, request: Any) -> Answer:
        if isinstance(request, Offer | Fetch):
            return Granted(transfer_id=1, size_bytes=len(CONTENT), slot="slot", advert=b"advert")
        if isinstance(request, Stage):
            return Staged(size_bytes=len(CONTENT), digest=hashlib.sha256(CONTENT).digest())
        if isinstance(request, Keep):
            self.kept.set()
        return Succeeded()

    def write_now(self, advert: Any, data: memoryview, *, offset: int = 0) -> None:
        assert self.kept.wait(10), "the node takes the client for silent"

    def read_now(self, advert: Any, into: memoryview, *, offset: int = 0) -> None:
        assert self.kept.wait(10), "the node takes the client for silent"
        into[:] = CONTENT[offset : offset + len(into)]


@pytest.mark.parametrize(
    "transfer",
    [
        lambda holder: holder.put(HASH, len(CONTENT), BytesSource(memoryview(CONTENT)), 1),
        lambda holder: holder.get(HASH, len(CONTENT), BufferSink(memoryview(bytearray(CONTENT))), 1),
        lambda holder: holder.get_chunk(HASH, len(CONTENT), 0, 1),
    ],
    ids=["put", "get", "get chunk"],
)
def test_client_is_heard_while_chunk_travels(
    monkeypatch: pytest.MonkeyPatch, transfer: Callable[[Holder], object]
) -> None:
    monkeypatch.setattr("weft.dataplane.object_store_client._KEEP_EVERY_S", 0.01)
    monkeypatch.setattr("weft.dataplane.object_store_client.Advert", lambda name: name)
    link: Any = SlowLink()
    transfer(Holder(link, "a"))
