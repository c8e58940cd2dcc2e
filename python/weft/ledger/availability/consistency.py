"""The consistency report: reads blobs from the layers that should have them, and names every one that is not right.

Each blob is verified against its commitment, so two layers that both return it hold the same bytes. Counters are not
used. In a quorum, the copy of every validator is read, and a wrong one is replaced.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from weft.api.ledger import CONSISTENCY_MS_MAX
from weft.ledger.availability.layer import Commitment, Layer, read_blob, without_archive
from weft.ledger.availability.layers.concurrent_fetches import end_all
from weft.ledger.availability.layers.quorum import QuorumLayer
from weft.ledger.availability.layers.validator_copies import CopyCheck
from weft.ledger.availability.watched_layer import format_failure
from weft.model.availability import PendingBlob, Role
from weft.model.errors import BlobPruned, LayerFailed

_AT_ONCE: Final = 8
"""Blobs that are read at the same time."""


class Expected(NamedTuple):
    """A blob or a batch that these layers should have. A batch may have been split into blobs in several ways."""

    roles: Sequence[Role]
    splits: Sequence[Sequence[Commitment]]
    pending: PendingBlob | None = None


class Consistency(NamedTuple):
    """The number of blobs compared, and a sentence for each difference, starting with the commitment."""

    verified: int
    details: tuple[str, ...]


async def compare(layers: Mapping[Role, Layer], expected: Iterable[Expected]) -> Consistency:
    """Look for everything that is expected. What was not read after `CONSISTENCY_MS_MAX` counts as a difference."""
    limit = asyncio.Semaphore(_AT_ONCE)
    bare = {role: without_archive(layer) for role, layer in layers.items()}
    copies = {role: layer.copy_check() for role, layer in bare.items() if isinstance(layer, QuorumLayer)}

    async def check(one: Expected) -> list[str]:
        async with limit:
            troubles = [line for role in one.roles for line in await _find(layers, role, one.splits, copies.get(role))]
        if troubles or (blob := one.pending) is None:
            return troubles
        if blob.is_stuck:
            return [f"{blob.commitment}: stuck in {blob.source.value}; {blob.last_error}"]
        return [f"{blob.commitment}: pending in {blob.source.value}, not in the primary yet"]

    doubts = [doubt for layer in bare.values() if (doubt := getattr(layer, "doubt", None))]
    if not (tasks := [asyncio.ensure_future(check(one)) for one in expected]):
        return Consistency(0, tuple(doubts))
    try:
        _, late = await asyncio.wait(tasks, timeout=CONSISTENCY_MS_MAX / 1_000)
    finally:
        await end_all(task for task in tasks if not task.done())
    details = [line for task in tasks if task not in late for line in task.result()]
    if late:
        details.append(
            f"{len(late)} blobs could not be compared in {CONSISTENCY_MS_MAX // 1_000} s; a layer is slow or down"
        )
    return Consistency(len(tasks) - len(late), (*doubts, *details))


async def _find(
    layers: Mapping[Role, Layer], role: Role, splits: Sequence[Sequence[Commitment]], copies: CopyCheck | None
) -> list[str]:
    """The problems with the first split; if the layer has all blobs of any split, those with their copies."""
    if role not in layers:
        return [f"{splits[0][0]}: {role.value} is no longer configured"]
    first: list[str] = []
    for split in splits:
        troubles, mended = [], []
        for commitment in split:
            try:
                try:
                    blob = await read_blob(without_archive(layers[role]), commitment)
                except BlobPruned:
                    # A chain deletes old blocks; the archive on this machine still has the blob.
                    blob = await read_blob(layers[role], commitment)
                mended += [] if copies is None else await copies.mend(commitment, blob)
            except LayerFailed as error:
                troubles.append(f"{commitment}: {role.value} returned {format_failure(error)}")
        if not troubles:
            return mended
        first = first or troubles
    return first
