"""The object service of a node: the interface that the node uses, its implementation on disk, and its answers to peers.

Slow operations are coroutines. Hashing and disk access run in a few separate threads, so a lender's fence never waits
for an object. Tests and the simulator use an implementation without threads and disk.
"""

import asyncio
import contextlib
import hashlib
import logging
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, Protocol

from weft.agent.objects.plan import COPIES_AT_ONCE_MAX, ReplicaFinding, WantedCopy
from weft.agent.objects.staging import STAGING_SLOTS_MAX, Staging
from weft.agent.objects.store import Store
from weft.agent.objects.transfers import Transfers
from weft.dataplane.lender import Lender, Message
from weft.dataplane.object_messages import TOPIC, Answer, decode_request, encode, refusal
from weft.dataplane.object_store_client import retry_transfer
from weft.model.errors import Busy, Closed, ObjectCorrupt, ObjectNotFound, PeerInternal, WeftError
from weft.model.ids import NodeId
from weft.model.object import ObjectHash, chunk_count

_log = logging.getLogger(__name__)

_WORKERS: Final = STAGING_SLOTS_MAX
_LOOK_MS: Final = 200
"""How long the receiving thread waits for a message before it checks for timeouts and for `close`."""
# For copies, one verification and the scrubber.
_THREADS: Final = COPIES_AT_ONCE_MAX + 2
Ticket = tuple[int, int, int]
Pace = Callable[[int], Awaitable[None]]
"""Awaited after each chunk with its size; it may delay the next one to limit the rate."""


class Inbox(Protocol):
    """The part of a `Lender` that receives and answers messages."""

    def receive(self, timeout_ms: int) -> Message | None:
        """The next message, or None after the timeout."""

    def answer(self, ticket: Ticket, data: bytes) -> None:
        """Answer a message."""

    def refuse(self, ticket: Ticket, code: str, detail: str) -> None:
        """Refuse a message."""


class ObjectServer:
    """Answers peers' messages about objects, from its creation until `close`."""

    def __init__(self, inbox: Inbox, transfers: Transfers[Ticket]) -> None:
        self._inbox = inbox
        self._transfers = transfers
        self._stopping = threading.Event()
        self._workers = ThreadPoolExecutor(_WORKERS, thread_name_prefix="weft objects")
        self._free_workers = threading.Semaphore(2 * _WORKERS)
        self._receiver = threading.Thread(target=self._receive, name="weft object inbox", daemon=True)
        self._receiver.start()

    def close(self) -> None:
        """Take no more messages, finish the current ones and end all transfers. Safe to repeat."""
        self._stopping.set()
        self._receiver.join()
        self._workers.shutdown(wait=True)
        self._transfers.close()

    def _receive(self) -> None:
        while not self._stopping.is_set():
            try:
                if self._free_workers.acquire(timeout=_LOOK_MS / 1_000):
                    self._dispatch_next()
                    self._expire()
            except Closed:
                return
            except Exception:
                # The node stays online without this thread, and none of its objects could be read.
                _log.exception("unexpected error in the object service; continuing")
                self._stopping.wait(_LOOK_MS / 1_000)

    def _dispatch_next(self) -> None:
        """Pass the next message to the worker that the caller has reserved, or release that worker."""
        is_passed = False
        try:
            message = self._inbox.receive(_LOOK_MS)
            if message is None or message.ticket is None:
                return
            if message.topic != TOPIC:
                detail = f"unknown topic {message.topic:#x}"
                self._inbox.refuse(message.ticket, "not_supported", detail)
                return
            self._workers.submit(self._work, message, message.ticket)
            is_passed = True
        finally:
            if not is_passed:
                self._free_workers.release()

    def _work(self, message: Message, ticket: Ticket) -> None:
        try:
            self._answer(
                ticket, lambda: self._transfers.handle(message.sender, decode_request(message.payload), ticket)
            )
            self._serve_waiting()
        finally:
            self._free_workers.release()

    def _answer(self, ticket: Ticket, handle: Callable[[], Answer | None]) -> None:
        try:
            answer = handle()
        except WeftError as error:
            answer = refusal(error)
        except Exception as error:
            _log.exception("internal error in a peer's object request")
            answer = refusal(PeerInternal(f"internal error in the node: {type(error).__name__}"))
        if answer is not None:
            self._inbox.answer(ticket, encode(answer))

    def _serve_waiting(self) -> None:
        while (turn := self._transfers.next_waiting()) is not None:
            self._answer(turn.reply_to, partial(self._transfers.handle, turn.sender, turn.request, turn.reply_to))

    def _expire(self) -> None:
        for late in self._transfers.expire():
            self._inbox.answer(late.reply_to, encode(refusal(Busy("timed out waiting for a staging slot; try again"))))
        self._serve_waiting()


async def no_pace(size_bytes: int) -> None:
    """Do not limit the rate."""


class Stock(Protocol):
    """The objects on one node, with the operations of `ObjectWorker`."""

    @property
    def used_bytes(self) -> int:
        """The disk space that objects use."""

    @property
    def free_bytes(self) -> int:
        """The size of the largest object that could be added now."""

    def hashes(self) -> list[ObjectHash]:
        """The hashes of all stored objects."""

    def size_of(self, object_hash: ObjectHash) -> int | None:
        """The size of an object, or None if it is not stored here."""

    def is_arriving(self, object_hash: ObjectHash) -> bool:
        """Whether a peer is sending an object now."""

    def listen(self, found: Callable[[ReplicaFinding], None]) -> None:
        """Call `found`, in the event loop, for every object that a peer stored and every copy found damaged."""

    async def fetch(self, copy: WantedCopy, source: NodeId, host: str, port: int) -> None:
        """Copy an object from another node and verify it. An object that is here already is only verified."""

    async def check(self, object_hash: ObjectHash, pace: Pace = no_pace) -> None:
        """Read and verify an object. Removes a damaged copy and raises `ObjectCorrupt`."""

    async def drop(self, object_hash: ObjectHash) -> None:
        """Delete an object. Raises `StoreFailed` if its file cannot be removed; it is then still stored."""

    async def close(self) -> None:
        """Stop serving objects."""


class NativeStock:
    """The object store on this machine's disk, served through the native engine. `close` leaves the store open."""

    def __init__(self, store: Store, lender: Lender, *, mint: Callable[[], int], now_ms: Callable[[], int]) -> None:
        self._store = store
        self._lender = lender
        self._mint = mint
        self._loop = asyncio.get_running_loop()
        self._found: Callable[[ReplicaFinding], None] = lambda _: None
        self._stopping = threading.Event()
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="weft object tasks")
        self._transfers = Transfers[Ticket](
            store,
            Staging(lender.slots(), mint),
            now_ms=now_ms,
            stored=self._stored,
            found_corrupt=self._found_corrupt,
        )
        self._server = ObjectServer(lender, self._transfers)

    @property
    def used_bytes(self) -> int:
        return self._store.used_bytes

    @property
    def free_bytes(self) -> int:
        return self._store.free_bytes

    def hashes(self) -> list[ObjectHash]:
        return self._store.hashes()

    def size_of(self, object_hash: ObjectHash) -> int | None:
        return self._store.size_of(object_hash)

    def is_arriving(self, object_hash: ObjectHash) -> bool:
        """Whether a peer is sending an object now. A silent peer's transfer ends after a timeout."""
        return self._transfers.is_arriving(object_hash)

    def listen(self, found: Callable[[ReplicaFinding], None]) -> None:
        self._found = found

    async def fetch(self, copy: WantedCopy, source: NodeId, host: str, port: int) -> None:
        await self._in_thread(lambda: self._fetch(copy, source, host, port))

    async def check(self, object_hash: ObjectHash, pace: Pace = no_pace) -> None:
        size_bytes = self._store.size_of(object_hash)
        if size_bytes is None:
            raise ObjectNotFound(f"this node has no copy of {object_hash}", hash=object_hash)
        whole = hashlib.sha256()
        try:
            for index in range(chunk_count(size_bytes)):
                await pace(await self._in_thread(lambda: self._store.check_chunk(object_hash, index, whole)))  # noqa: B023 — awaited before the next.
            await self._in_thread(lambda: self._store.check_whole(object_hash, whole))
        except ObjectCorrupt, ObjectNotFound:
            await self._in_thread(lambda: self._store.discard(object_hash))
            raise

    async def drop(self, object_hash: ObjectHash) -> None:
        await self._in_thread(lambda: self._store.remove(object_hash))

    async def close(self) -> None:
        self._stopping.set()
        await asyncio.to_thread(self._close)

    def _close(self) -> None:
        self._server.close()
        self._threads.shutdown(wait=True, cancel_futures=True)

    def _fetch(self, copy: WantedCopy, source: NodeId, host: str, port: int) -> None:
        if self._store.size_of(copy.object_hash) is not None:
            # The coordinator does not know of this copy, perhaps because a reader reported it as damaged.
            try:
                self._store.check(copy.object_hash)
            except (ObjectCorrupt, ObjectNotFound) as error:
                self._store.discard(copy.object_hash)
                self._report_finding(ReplicaFinding.of_loss(copy.object_hash, error))
            else:
                return
        errand = self._mint()
        retry_transfer(lambda: self._fetch_anew(copy, source, host, port, errand))

    def _fetch_anew(self, copy: WantedCopy, source: NodeId, host: str, port: int, errand: int) -> None:
        with (
            self._store.begin(copy.object_hash, copy.size_bytes) as draft,
            self._lender.dial(source, host, port) as holder,
        ):
            holder.get(copy.object_hash, copy.size_bytes, draft, errand, self._stopping.is_set)
            draft.commit()

    def _stored(self, object_hash: ObjectHash) -> None:
        self._report_finding(ReplicaFinding(object_hash=object_hash, state="held"))

    def _found_corrupt(self, object_hash: ObjectHash) -> None:
        self._store.discard(object_hash)
        self._report_finding(
            ReplicaFinding(object_hash=object_hash, state="corrupt", error="found when it was asked for")
        )

    def _report_finding(self, finding: ReplicaFinding) -> None:
        """Pass a finding from a serving thread to the event loop, which may be closed already."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lambda: self._found(finding))

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await self._loop.run_in_executor(self._threads, work)
