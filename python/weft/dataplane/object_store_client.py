"""Puts objects to a node's store and gets them from it: in messages, or by one-sided writes and reads of a slot.

The receiver of a whole object hashes it, because only the object's name says what its bytes should be. So wrong bytes
are noticed with the last chunk at the latest, before anything is stored or returned as the object. A part is checked
against the digests that the node computed when it verified the whole.
"""

import contextlib
import hashlib
import threading
from collections.abc import Callable, Iterator
from typing import Final, Protocol

from weft.dataplane.endpoint import Advert, Peer
from weft.dataplane.object_digests import matches
from weft.dataplane.object_messages import (
    INVALID_REQUEST,
    PUT_BYTES_MAX,
    READ_BYTES_MAX,
    TOPIC,
    Accepted,
    Chunk,
    Commit,
    Fetch,
    Finish,
    Granted,
    Held,
    Keep,
    Offer,
    Part,
    Put,
    Read,
    Request,
    Stage,
    Staged,
    Succeeded,
    decode_answer,
    encode,
)
from weft.dataplane.paced_transfer import PacedTransfer
from weft.model.constants import CONNECT_MS_MAX, TRANSFER_BYTES_PER_S_MIN, TRANSFER_MS_BASE, transfer_ms_max
from weft.model.errors import BadFrame, Cancelled, Disconnected, NotSupported, ObjectCorrupt, WeftError
from weft.model.object import CHUNK_BYTES, ObjectHash, chunk_count, chunk_size
from weft.model.version import VERSION
from weft.runtime.closing import Closeable

STAGING_IDLE_MS: Final = 5_000
"""A client that is silent for this long loses its staging slot. A chunk crosses the slowest link in under two
seconds."""
assert CHUNK_BYTES * 1_000 // TRANSFER_BYTES_PER_S_MIN < STAGING_IDLE_MS, "a client that sends a chunk is not silent"
STORE_BYTES_PER_S_MIN: Final = 1_000_000
"""The rate of the slowest disk that should still work for objects: a worn memory card."""


def store_ms_max(size_bytes: int) -> int:
    """How long a node may take to write an object of this size to a slow disk."""
    return TRANSFER_MS_BASE + size_bytes * 1_000 // STORE_BYTES_PER_S_MIN


ATTEMPTS_MAX: Final = 4
"""One broken connection does not mean that the node is gone; four in a row do."""
_KEEP_EVERY_S: Final = STAGING_IDLE_MS / 4_000
_SMALL_BYTES: Final = 1 << 20
"""Any disk and any link handles this quickly, so smaller objects need no keep-alive thread."""
# Releasing a slot is optional: without it, the node takes the slot back after a timeout.
_FINISH_S: Final = 1.0
_QUICK_BYTES: Final = 128 << 10
"""A link of 1 Mbit/s carries this within the deadline of a new connection."""
_NO_TRANSFER: Final = 0
"""Nodes number their transfers from 1."""


class Source(Protocol):
    """Supplies an object's bytes, chunk by chunk in order."""

    def read_chunk(self, index: int, into: memoryview) -> None:
        """Fill `into` with the chunk."""


class Sink(Protocol):
    """Receives an object's bytes, chunk by chunk in order."""

    def append(self, chunk: memoryview) -> None:
        """Store the next chunk."""


class Holder(Closeable):
    """The connection to one node's store. For one thread; as a context manager it closes the connection.

    Requests travel over TCP, the bytes over the transport that was chosen for the peer.

    `errand` is the caller's number for a put or a get. It stays the same when the transfer is repeated after a lost
    connection, so that the node frees the slot of the abandoned attempt.
    """

    def __init__(self, peer: Peer, node_id: str) -> None:
        self._peer = peer
        self._node_id = node_id
        self._pace = PacedTransfer()
        # One request at a time: the keep-alive thread sends its own between those of the user.
        self._asking = threading.Lock()
        self.is_confirmed = True
        """Whether the node has responded on this connection since it was last idle.

        While the owner has set it to False, the node gets as little time as for a new connection. So an unresponsive
        node is noticed as soon as without a kept connection.
        """

    def put(self, object_hash: ObjectHash, size_bytes: int, source: Source, errand: int) -> bool:
        """Store an object on the node. When this returns, the node has verified and stored it. False: the node already
        had it.

        Raises the node's refusals (StoreFull, StoreFailed, Busy) and connection errors.
        """
        self._confirm(size_bytes)
        if size_bytes <= PUT_BYTES_MAX:
            content = bytearray(size_bytes)
            source.read_chunk(0, memoryview(content))
            answer = self._ask(Put(object_hash=object_hash, content=bytes(content)), store_ms_max(size_bytes))
            if isinstance(answer, Held):
                return False
            _expect(answer, Succeeded)
            return True
        answer = self._ask(
            Offer(object_hash=object_hash, size_bytes=size_bytes, errand=errand), transfer_ms_max(size_bytes)
        )
        if isinstance(answer, Held):
            return False
        slot = _expect(answer, Granted)
        with self._transfer(slot), self._keep_alive(slot) as while_busy:
            space = Advert(slot.advert)
            buffer = memoryview(bytearray(min(size_bytes, CHUNK_BYTES)))
            for index in range(chunk_count(size_bytes)):
                chunk = buffer[: chunk_size(size_bytes, index)]
                with while_busy():
                    source.read_chunk(index, chunk)
                    self._pace.move(chunk, lambda piece, offset: self._peer.write_now(space, piece, offset=offset))
                self._ask_done(Chunk(transfer_id=slot.transfer_id, index=index))
            _expect(self._ask(Commit(transfer_id=slot.transfer_id), timeout_ms=store_ms_max(size_bytes)), Succeeded)
        return True

    def get(
        self,
        object_hash: ObjectHash,
        size_bytes: int,
        sink: Sink,
        errand: int,
        stopped: Callable[[], bool] = lambda: False,
    ) -> None:
        """Fetch an object. When this returns, the sink has all of it, verified.

        Raises ObjectNotFound when the node has no copy, and ObjectCorrupt when its copy is wrong; the sink then has
        wrong bytes. `stopped` is checked between chunks and cancels the transfer.
        """
        self._confirm(size_bytes)
        slot = self._open(object_hash, size_bytes, errand)
        with self._transfer(slot), self._keep_alive(slot) as while_busy:
            whole = hashlib.sha256()
            buffer = memoryview(bytearray(min(size_bytes, CHUNK_BYTES)))
            for index in range(chunk_count(size_bytes)):
                if stopped():
                    raise Cancelled(f"the transfer of {object_hash} was cancelled")
                chunk = buffer[: chunk_size(size_bytes, index)]
                with while_busy():
                    self._read_chunk(slot, object_hash, index, chunk)
                    whole.update(chunk)
                    sink.append(chunk)
            if whole.hexdigest() != object_hash:
                raise self._wrong_bytes(object_hash, "sent data that does not match the object's hash")

    def read(self, object_hash: ObjectHash, object_bytes: int, part: range, errand: int) -> bytes | bytearray:
        """Fetch and verify a part of an object: one chunk, or blocks of a chunk up to `READ_BYTES_MAX`.

        Raises like `get`.
        """
        self._confirm(len(part))
        content: bytes | bytearray
        if len(part) > READ_BYTES_MAX:
            slot = self._open(object_hash, object_bytes, errand)
            with self._transfer(slot), self._keep_alive(slot) as while_busy, while_busy():
                content = bytearray(len(part))
                digests = self._read_chunk(slot, object_hash, part.start // CHUNK_BYTES, memoryview(content))
        else:
            answer = _expect(self._ask(Read(object_hash=object_hash, offset=part.start, size_bytes=len(part))), Part)
            if answer.object_bytes != object_bytes:
                raise self._wrong_size(object_hash, answer.object_bytes, object_bytes)
            content, digests = answer.content, answer.digests
        if len(part) == object_bytes:
            digests = bytes.fromhex(object_hash)
        if len(content) != len(part) or not matches(memoryview(content), digests):
            raise self._wrong_bytes(object_hash, f"sent bytes at offset {part.start} that do not match their digest")
        return content

    def close(self) -> None:
        """Close the connection."""
        self._peer.close()

    def _confirm(self, size_bytes: int) -> None:
        """Get a quick response before a transfer that may take long on a slow link, or wait for a slot."""
        if not self.is_confirmed and size_bytes > _QUICK_BYTES:
            self._ask_done(Finish(transfer_id=_NO_TRANSFER))

    def _open(self, object_hash: ObjectHash, size_bytes: int, errand: int) -> Granted:
        """Ask the node for a slot from which the object is read."""
        slot = _expect(self._ask(Fetch(object_hash=object_hash, errand=errand)), Granted)
        if slot.size_bytes != size_bytes:
            with self._transfer(slot):
                raise self._wrong_size(object_hash, slot.size_bytes, size_bytes)
        return slot

    def _read_chunk(self, slot: Granted, object_hash: ObjectHash, index: int, chunk: memoryview) -> bytes:
        """Fill `chunk` with that chunk, and return its digests. The caller verifies it."""
        staged = _expect(self._ask(Stage(transfer_id=slot.transfer_id, index=index, by_blocks=True)), Staged)
        if staged.size_bytes != len(chunk):
            raise self._wrong_bytes(object_hash, f"staged {staged.size_bytes} bytes of a chunk of {len(chunk)}")
        advert = Advert(slot.advert)
        self._pace.move(chunk, lambda piece, offset: self._peer.read_now(advert, piece, offset=offset))
        return staged.digest

    @contextlib.contextmanager
    def _transfer(self, slot: Granted) -> Iterator[None]:
        """Release the slot at the end. After a committed put there is none left, which is harmless."""
        try:
            yield
        finally:
            with contextlib.suppress(WeftError):
                self._peer.ask(TOPIC, encode(Finish(transfer_id=slot.transfer_id)), timeout=_FINISH_S)

    @contextlib.contextmanager
    def _keep_alive(self, slot: Granted) -> Iterator[Callable[[], contextlib.AbstractContextManager[None]]]:
        """Yield a context in which the node is told regularly that the transfer continues.

        A local disk or a slow link may take ten seconds for a chunk, and the node must not mistake this for a silent
        peer.
        """
        busy, over = threading.Event(), threading.Event()

        def keep() -> None:
            while not over.wait(_KEEP_EVERY_S):
                if busy.is_set():
                    # If the node is gone or does not know this request, the next important request shows it.
                    with contextlib.suppress(WeftError):
                        self._ask(Keep(transfer_id=slot.transfer_id))

        @contextlib.contextmanager
        def while_busy() -> Iterator[None]:
            busy.set()
            try:
                yield
            finally:
                busy.clear()

        keeper = threading.Thread(target=keep, name="weft transfer", daemon=True)
        if slot.size_bytes > _SMALL_BYTES:
            keeper.start()
        try:
            yield while_busy
        finally:
            over.set()

    def _ask(self, request: Request, timeout_ms: int | None = None) -> Accepted:
        with self._asking:
            timeout_ms = (timeout_ms or transfer_ms_max(CHUNK_BYTES)) if self.is_confirmed else CONNECT_MS_MAX
            payload = self._peer.ask(TOPIC, encode(request), timeout=timeout_ms / 1000)
            self.is_confirmed = True
        try:
            return decode_answer(payload)
        except BadFrame as error:
            if not error.message.startswith(INVALID_REQUEST):
                raise
            raise NotSupported(
                f"node {self._node_id} runs an older version of Weft than this program ({VERSION}), and does not know "
                f"its requests for objects; upgrade the node",
                node_id=self._node_id,
            ) from error

    def _ask_done(self, request: Request) -> None:
        _expect(self._ask(request), Succeeded)

    def _wrong_size(self, object_hash: ObjectHash, offered_bytes: int, size_bytes: int) -> ObjectCorrupt:
        return self._wrong_bytes(object_hash, f"offers {offered_bytes} bytes for an object of {size_bytes}")

    def _wrong_bytes(self, object_hash: ObjectHash, what: str) -> ObjectCorrupt:
        return ObjectCorrupt(f"node {self._node_id} {what}", hash=object_hash, node_id=self._node_id)


def retry_transfer[Kind](work: Callable[[], Kind]) -> Kind:
    """Run a transfer, and repeat it if its connection breaks.

    A node that is gone refuses the next connection, so only running nodes are tried again.
    """
    for _ in range(ATTEMPTS_MAX - 1):
        with contextlib.suppress(Disconnected):
            return work()
    return work()


def _expect[Kind](answer: object, kind: type[Kind]) -> Kind:
    if not isinstance(answer, kind):
        raise BadFrame(f"the response was {type(answer).__name__} instead of {kind.__name__}")
    return answer
