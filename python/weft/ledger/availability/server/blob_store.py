"""The blob log for asyncio: one thread accesses the file, and puts that arrive together share one sync."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from weft.ledger.availability.server.blob_log import BlobEntry, BlobLog, NewBlob
from weft.model.errors import Busy, LayerUnknown, ShuttingDown, WeftError

WITNESS_WAITING_MAX: Final = 64
"""Blobs received and not yet on disk, 128 MB in the worst case."""


class BlobStore:
    """Stores blobs in a log. A put returns when the blob is on disk."""

    def __init__(self, log: BlobLog) -> None:
        self.log = log
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="blobs")
        self._waiting: list[tuple[NewBlob, asyncio.Future[BlobEntry]]] = []
        self._writing: asyncio.Task[None] | None = None
        self._closed = False

    async def put(self, draft: NewBlob) -> BlobEntry:
        """Store a blob. Raises `Busy` when too many are waiting, and the errors of `BlobLog.append`."""
        if self._closed:
            raise ShuttingDown("this server is stopping")
        if len(self._waiting) >= WITNESS_WAITING_MAX:
            raise Busy("the disk write queue is full; try again")
        future: asyncio.Future[BlobEntry] = asyncio.get_running_loop().create_future()
        self._waiting.append((draft, future))
        if self._writing is None:
            self._writing = asyncio.create_task(self._write_all(), name="blobs")
        return await future

    async def get(self, commitment: str) -> bytes:
        """Return a blob, verified."""
        return await self._run(lambda: self.log.read(commitment))

    def after(self, height: int, count_max: int) -> tuple[Sequence[BlobEntry], bool]:
        """The stored blobs above a height."""
        return self.log.after(height, count_max)

    async def close(self) -> None:
        """Finish running writes, refuse new ones, and close the file."""
        self._closed = True
        if self._writing is not None:
            await self._writing
        self._thread.shutdown()
        self.log.close()

    async def _write_all(self) -> None:
        try:
            while self._waiting:
                batch, self._waiting = self._waiting, []
                drafts = [draft for draft, _ in batch]
                try:
                    entries = await self._run(partial(self.log.append, drafts))
                except WeftError as error:
                    _fail(batch, error)
                except Exception as error:
                    _fail(batch, LayerUnknown(f"writing the log failed unexpectedly: {type(error).__name__}"))
                    raise
                else:
                    for (_, future), entry in zip(batch, entries, strict=True):
                        if not future.done():
                            future.set_result(entry)
        finally:
            self._writing = None

    async def _run[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)


def _fail(batch: Sequence[tuple[NewBlob, "asyncio.Future[BlobEntry]"]], error: WeftError) -> None:
    for _, future in batch:
        if not future.done():
            future.set_exception(type(error)(error.message, **error.facts))
