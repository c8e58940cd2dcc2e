"""Transfers of objects into and out of this node's store: handles each request of a peer about one.

A small object or part is in the message itself. A larger transfer has a staging slot from its first answer to its end.
There are only a few slots, so other requests wait in a bounded queue and are answered when a slot is free. A peer that
falls silent loses its slot; otherwise a few crashed clients would block all others.

This file uses no threads and no network: requests and answers are values, and callers may use any thread. One transfer
is handled by one thread at a time, and several transfers concurrently.
"""

import threading
from collections import deque
from collections.abc import Callable
from functools import cached_property
from typing import Final, NamedTuple

from weft.agent.objects.staging import Slot, Staging
from weft.agent.objects.store import IncomingObject, Store
from weft.dataplane.object_digests import DIGEST_BYTES
from weft.dataplane.object_messages import (
    PUT_BYTES_MAX,
    READ_BYTES_MAX,
    Answer,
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
    refusal,
)
from weft.dataplane.object_store_client import STAGING_IDLE_MS
from weft.model.constants import TRANSFER_MS_BASE
from weft.model.errors import BadFrame, Busy, NotSupported, ObjectCorrupt, ObjectNotFound, UnknownHandle, WeftError
from weft.model.object import BLOCK_BYTES, CHUNK_BYTES, ObjectHash, block_count, chunk_count, chunk_size
from weft.model.version import VERSION

STAGING_WAITING_MAX: Final = 256
"""Requests that may wait for a free slot. None waits longer than a transfer may take."""


_FULL: Final = "all staging slots of this node are in use, and the queue is full; try again"


class _Transfer:
    """One object in transfer. `draft` receives an incoming object; it is None for an outgoing one."""

    def __init__(
        self, sender: str, request: Offer | Fetch, size_bytes: int, slot: Slot, draft: IncomingObject | None
    ) -> None:
        self.sender = sender
        self.errand = request.errand
        self.object_hash = request.object_hash
        self.size_bytes = size_bytes
        self.slot = slot
        self.draft = draft
        self.next_index = 0
        self.heard_at_ms = 0
        self.lock = threading.Lock()

    def chunk(self, index: int) -> memoryview:
        """Memory for a chunk. All chunks share it, because new pages cost as much as copying into them."""
        return self._buffer[: chunk_size(self.size_bytes, index)]

    @cached_property
    def _buffer(self) -> memoryview:
        return memoryview(bytearray(min(self.size_bytes, CHUNK_BYTES)))


class Waiting[ReplyTo](NamedTuple):
    """A request that waits for a slot."""

    sender: str
    request: Offer | Fetch
    reply_to: ReplyTo
    since_ms: int


class Transfers[ReplyTo]:
    """The transfers of one node. `reply_to` identifies the request for the caller, which needs it for late answers.

    `stored` is called for every object that was received and verified, and `found_corrupt` for every damaged one that a
    peer wanted to read.
    """

    def __init__(
        self,
        store: Store,
        staging: Staging,
        *,
        now_ms: Callable[[], int],
        stored: Callable[[ObjectHash], None],
        found_corrupt: Callable[[ObjectHash], None],
    ) -> None:
        self._store = store
        self._staging = staging
        self._now_ms = now_ms
        self._stored = stored
        self._found_corrupt = found_corrupt
        self._lock = threading.Lock()
        self._transfers: dict[int, _Transfer] = {}
        self._queue: deque[Waiting[ReplyTo]] = deque()
        self._begun = 0

    @property
    def count(self) -> int:
        """The number of running transfers."""
        return len(self._transfers)

    def is_arriving(self, object_hash: ObjectHash) -> bool:
        """Whether a peer is sending an object."""
        with self._lock:
            return any(one.draft is not None and one.object_hash == object_hash for one in self._transfers.values())

    def handle(self, sender: str, request: Request, reply_to: ReplyTo) -> Answer | None:
        """The answer to a request, or None if it has to wait for a slot; `next_waiting` returns it later."""
        try:
            if isinstance(request, Read):
                return self._read_part(request)
            if isinstance(request, Put | Offer) and self._store.size_of(request.object_hash) is not None:
                # Reported again, in case the first report was lost.
                self._stored(request.object_hash)
                return Held()
            if isinstance(request, Put):
                return self._put(request)
            if isinstance(request, Offer | Fetch):
                return self._begin(sender, request, reply_to)
            return self._continue(sender, request)
        except WeftError as error:
            return refusal(error)

    def next_waiting(self) -> Waiting[ReplyTo] | None:
        """Remove the next request from the queue if a slot is free. The caller passes it to `handle` again."""
        with self._lock:
            return self._queue.popleft() if self._queue and self._staging.has_space else None

    def expire(self) -> list[Waiting[ReplyTo]]:
        """End the transfers of silent peers, and return the requests that have waited for too long."""
        now_ms = self._now_ms()
        for transfer_id, transfer in list(self._transfers.items()):
            # A transfer that is being handled is not silent, even if the disk takes long.
            if now_ms - transfer.heard_at_ms > STAGING_IDLE_MS and transfer.lock.acquire(blocking=False):
                try:
                    self._end(transfer_id)
                finally:
                    transfer.lock.release()
        late: list[Waiting[ReplyTo]] = []
        with self._lock:
            while self._queue and now_ms - self._queue[0].since_ms > TRANSFER_MS_BASE:
                late.append(self._queue.popleft())
        return late

    def close(self) -> None:
        """End all transfers and discard partly received objects."""
        for transfer_id in list(self._transfers):
            self._end(transfer_id)

    def _put(self, request: Put) -> Answer:
        if len(request.content) > PUT_BYTES_MAX:
            raise BadFrame(f"an object in a message has at most {PUT_BYTES_MAX} bytes; offer a larger one")
        with self._store.begin(request.object_hash, len(request.content)) as draft:
            draft.append(memoryview(request.content))
            draft.commit()
        self._stored(request.object_hash)
        return Succeeded()

    def _read_part(self, request: Read) -> Answer:
        object_bytes, start = self._held_bytes(request.object_hash), request.offset
        if start < 0 or start % BLOCK_BYTES or not 0 <= request.size_bytes <= READ_BYTES_MAX:
            raise BadFrame(f"a read begins at a block of {BLOCK_BYTES} bytes, and has at most {READ_BYTES_MAX}")
        size_bytes = min(block_count(request.size_bytes) * BLOCK_BYTES, CHUNK_BYTES - start % CHUNK_BYTES)
        content = bytearray(max(0, min(size_bytes, object_bytes - start)))
        digests = self._read(request.object_hash, min(start, object_bytes), memoryview(content))
        return Part(object_bytes=object_bytes, content=bytes(content), digests=digests)

    def _held_bytes(self, object_hash: ObjectHash) -> int:
        if (size_bytes := self._store.size_of(object_hash)) is None:
            raise ObjectNotFound(f"this node has no copy of {object_hash}", hash=object_hash)
        return size_bytes

    def _read(self, object_hash: ObjectHash, offset: int, into: memoryview) -> bytes:
        try:
            return self._store.read(object_hash, offset, into)
        except ObjectCorrupt:
            self._found_corrupt(object_hash)
            raise

    def _begin(self, sender: str, request: Offer | Fetch, reply_to: ReplyTo) -> Answer | None:
        size_bytes = request.size_bytes if isinstance(request, Offer) else self._held_bytes(request.object_hash)
        self._end_earlier(sender, request.errand)
        with self._lock:
            if not self._staging.has_space:
                if len(self._queue) >= STAGING_WAITING_MAX:
                    raise Busy(_FULL)
                self._queue.append(Waiting(sender, request, reply_to, self._now_ms()))
                return None
            slot = self._staging.take()
        draft: IncomingObject | None = None
        try:
            if isinstance(request, Offer):
                draft = self._store.begin(request.object_hash, size_bytes)
            advert = slot.open(write=draft is not None)
        except BaseException:
            if draft is not None:
                draft.discard()
            with self._lock:
                self._staging.give_back(slot)
            raise
        transfer = _Transfer(sender, request, size_bytes, slot, draft)
        transfer.heard_at_ms = self._now_ms()
        with self._lock:
            self._begun += 1
            transfer_id = self._begun
            self._transfers[transfer_id] = transfer
        return Granted(
            transfer_id=transfer_id,
            size_bytes=size_bytes,
            slot=slot.name,
            advert=advert,
        )

    def _continue(self, sender: str, request: Chunk | Commit | Stage | Keep | Finish) -> Answer:
        transfer = self._transfers.get(request.transfer_id)
        if transfer is None or transfer.sender != sender:
            if isinstance(request, Finish):
                # It does not matter if the transfer is over already.
                return Succeeded()
            raise UnknownHandle("this transfer is closed or has timed out; restart it")
        with transfer.lock:
            if request.transfer_id not in self._transfers:
                raise UnknownHandle("this transfer is closed; restart it")
            transfer.heard_at_ms = self._now_ms()
            try:
                answer = self._step(transfer, request)
            except BaseException:
                self._end(request.transfer_id)
                raise
            if isinstance(request, Commit | Finish):
                self._end(request.transfer_id)
            transfer.heard_at_ms = self._now_ms()
            return answer

    def _step(self, transfer: _Transfer, request: Chunk | Commit | Stage | Keep | Finish) -> Answer:
        draft = transfer.draft
        if isinstance(request, Stage):
            if draft is not None:
                raise BadFrame("cannot read from an upload")
            return self._stage(transfer, request)
        if isinstance(request, Keep | Finish):
            return Succeeded()
        if draft is None:
            raise BadFrame("cannot write to a download")
        if isinstance(request, Chunk):
            self._receive_chunk(transfer, draft, request)
        else:
            draft.commit()
            self._stored(transfer.object_hash)
        return Succeeded()

    def _stage(self, transfer: _Transfer, request: Stage) -> Answer:
        index = request.index
        if not 0 <= index < chunk_count(transfer.size_bytes):
            raise BadFrame(f"an object of {transfer.size_bytes} bytes has no chunk {index}")
        chunk = transfer.chunk(index)
        digest = self._read(transfer.object_hash, index * CHUNK_BYTES, chunk)
        if not request.by_blocks and len(digest) > DIGEST_BYTES:
            raise NotSupported(
                f"this node runs Weft {VERSION}, and has stored the object in a format that programs and nodes of "
                "0.5.0 cannot verify; upgrade the one that requests it"
            )
        transfer.slot.load(chunk)
        return Staged(size_bytes=len(chunk), digest=digest)

    def _receive_chunk(self, transfer: _Transfer, draft: IncomingObject, request: Chunk) -> None:
        if request.index != transfer.next_index or request.index >= chunk_count(transfer.size_bytes):
            raise BadFrame(f"expected chunk {transfer.next_index}, not {request.index}")
        chunk = transfer.chunk(request.index)
        transfer.slot.unload(chunk)
        draft.append(chunk)
        transfer.next_index += 1

    def _end_earlier(self, sender: str, errand: int) -> None:
        """A client that starts a transfer again has lost its earlier connection and will not continue there."""
        for transfer_id, transfer in list(self._transfers.items()):
            is_same = transfer.sender == sender and transfer.errand == errand
            if is_same and transfer.lock.acquire(blocking=False):
                try:
                    self._end(transfer_id)
                finally:
                    transfer.lock.release()

    def _end(self, transfer_id: int) -> None:
        with self._lock:
            transfer = self._transfers.pop(transfer_id, None)
            if transfer is None:
                return
            self._staging.give_back(transfer.slot)
        if transfer.draft is not None:
            transfer.draft.discard()
