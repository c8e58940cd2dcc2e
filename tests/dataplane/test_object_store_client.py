"""Objects in transfer: the node hears from a client for as long as a chunk travels."""

import hashlib
import threading
from collections.abc import Callable
from typing import Any

import pytest

from weft.client.objects.object_content import BufferSink, BytesSource
from weft.dataplane.object_digests import block_digests
from weft.dataplane.object_messages import (
    Answer,
    Fetch,
    Granted,
    Keep,
    Offer,
    Part,
    Refused,
    Stage,
    Staged,
    Succeeded,
    decode_request,
    encode,
)
from weft.dataplane.object_store_client import Holder
from weft.model.constants import CONNECT_MS_MAX
from weft.model.errors import NotSupported, ObjectCorrupt
from weft.model.object import BLOCK_BYTES, ObjectHash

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
        lambda holder: holder.read(HASH, len(CONTENT), range(len(CONTENT)), 1),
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


class FixedAnswer:
    """A connection to a node that gives one answer to every request."""

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        self.timeouts: list[float] = []

    def ask(self, topic: int, question: bytes, *, timeout: float) -> bytes:
        self.timeouts.append(timeout)
        return encode(self.answer)


BLOCKS = CONTENT[: 2 * BLOCK_BYTES]
WRONG_BLOCKS = BLOCKS[:-1] + b"x"


def part_of(object_bytes: int, content: bytes, digested: bytes) -> Any:
    return FixedAnswer(Part(object_bytes=object_bytes, content=content, digests=block_digests(memoryview(digested))))


@pytest.mark.parametrize(
    ("link", "object_bytes"),
    [
        (part_of(len(CONTENT), WRONG_BLOCKS, BLOCKS), len(CONTENT)),
        (part_of(len(CONTENT), BLOCKS[:BLOCK_BYTES], BLOCKS[:BLOCK_BYTES]), len(CONTENT)),
        (part_of(len(CONTENT), BLOCKS, b""), len(CONTENT)),
        (part_of(len(CONTENT) + 1, BLOCKS, BLOCKS), len(CONTENT)),
        (part_of(len(BLOCKS), WRONG_BLOCKS, WRONG_BLOCKS), len(BLOCKS)),
    ],
    ids=["changed", "short", "no digests", "other size", "whole object with matching digests"],
)
def test_wrong_part_is_not_returned(link: Any, object_bytes: int) -> None:
    object_hash = ObjectHash(hashlib.sha256(CONTENT[:object_bytes]).hexdigest())
    with pytest.raises(ObjectCorrupt):
        Holder(link, "a").read(object_hash, object_bytes, range(len(BLOCKS)), 1)


def test_kept_connection_gets_the_deadline_of_a_new_one_until_the_node_responds() -> None:
    link = part_of(len(CONTENT), BLOCKS, BLOCKS)
    holder = Holder(link, "a")
    holder.is_confirmed = False
    for _ in range(2):
        assert holder.read(HASH, len(CONTENT), range(len(BLOCKS)), 1) == BLOCKS
    assert link.timeouts[0] == CONNECT_MS_MAX / 1_000 < link.timeouts[1]


def test_node_that_lacks_a_request_is_to_be_upgraded() -> None:
    link: Any = FixedAnswer(Refused(code="bad_frame", message="invalid object request: Invalid value 'read'"))
    with pytest.raises(NotSupported, match="upgrade the node"):
        Holder(link, "a").read(HASH, len(CONTENT), range(BLOCK_BYTES), 1)
