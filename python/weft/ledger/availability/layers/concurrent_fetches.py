"""Runs several tasks at once, and cancels all of them when one fails. Fetches the blobs of a list in this way."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple

from weft.ledger.availability.layer import Commitment, Kept
from weft.model.errors import BlobDamaged, BlobMissing

_GETS_AT_ONCE: Final = 8
"""Blobs fetched at the same time: enough to use the link fully, and at most 16 MiB in memory."""


async def gather_all[T](work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return the results in order. The first failure cancels the others, and is raised when they have ended."""
    tasks = [asyncio.ensure_future(one) for one in work]
    try:
        return list(await asyncio.gather(*tasks))
    except BaseException:
        await end_all(tasks)
        raise


async def end_all(tasks: Iterable["asyncio.Task[Any]"]) -> None:
    """Cancel tasks and wait until they have ended. Their errors are dropped."""
    ending = list(tasks)
    for task in ending:
        task.cancel()
    await asyncio.gather(*ending, return_exceptions=True)


class Listed(NamedTuple):
    """A blob in a server's list, and how to fetch it."""

    commitment: Commitment
    height: int
    get: Callable[[], Awaitable[bytes]]


async def fetch_listed(blobs: Sequence[Listed]) -> tuple[list[Kept], list[Commitment]]:
    """Fetch blobs in order. The second list names those that are lost or damaged."""
    limit = asyncio.Semaphore(_GETS_AT_ONCE)

    async def fetch(blob: Listed) -> Kept | Commitment:
        async with limit:
            try:
                return Kept(blob.commitment, blob.height, await blob.get())
            except BlobDamaged, BlobMissing:
                return blob.commitment

    found = await gather_all([fetch(blob) for blob in blobs])
    return [one for one in found if isinstance(one, Kept)], [one for one in found if isinstance(one, str)]
