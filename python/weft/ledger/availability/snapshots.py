"""Keeps a snapshot in the layers from which the log can be restored, whatever they have pruned.

A chain deletes its blocks after some days. A snapshot has to take the place of the deleted batches, so a new one is
stored in time, even if the cluster does not change. A snapshot is due when the last one is a day old, and also when the
primary has already pruned it or the batch after it: clocks may be wrong, and nodes keep less than usual if they are
configured so.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from weft.ledger.availability.layer import Commitment, Layer, commit_to, without_archive
from weft.ledger.availability.notes import Notes
from weft.ledger.journal import Journal
from weft.model.batch import SealedBatch
from weft.model.decoding import decode_json
from weft.model.errors import BlobMissing
from weft.model.ids import Position
from weft.runtime.interfaces import Clock

SNAPSHOT_AGE_MS: Final = 24 * 3_600_000
"""How old the newest snapshot in the layers may be. Nodes of a chain delete blocks after seven days."""

_NOTE: Final = "snapshot"
_AT_ONCE: Final = 16
"""Parts put at the same time, 8 MiB in all. A chain takes them in two or three blocks."""


class _Stored(msgspec.Struct, frozen=True, kw_only=True):
    """The last snapshot in the layers, with the commitment of its first part."""

    position: Position = Position(0)
    at_ms: int
    commitment: Commitment | None = None
    layer: str = ""


class LayerSnapshots:
    """Stores snapshots in layers, and says when a newer one is needed."""

    def __init__(
        self,
        primary: Layer,
        post: Callable[[bytes], Awaitable[object]],
        notes: Notes,
        journal: Journal,
        wrap: Callable[[SealedBatch], list[bytes]],
        clock: Clock,
        until_checked: Callable[[Position], Awaitable[None]] | None = None,
    ) -> None:
        """`post` stores a blob in the layer that takes writes; from a fallback it is copied to the primary later.

        `until_checked` returns when the log up to a position is known not to have lost to another branch.
        """
        self._until_checked = until_checked
        self._primary, self._post, self._notes = primary, post, notes
        self._journal, self._wrap, self._clock = journal, wrap, clock

    async def put(self, position: Position, envelopes: Sequence[bytes]) -> None:
        if self._until_checked is not None:
            await self._until_checked(position)
        for start in range(0, len(envelopes), _AT_ONCE):
            await asyncio.gather(*map(self._post, envelopes[start : start + _AT_ONCE]))
        stored = _Stored(
            position=position,
            at_ms=self._clock.now_ms(),
            commitment=commit_to(envelopes[0]),
            layer=self._primary.identity,
        )
        await self._notes.put({_NOTE: msgspec.json.encode(stored).decode()})

    async def is_due(self) -> bool:
        """Whether the layers need a newer snapshot. Raises `LayerFailed` and `JournalFailed`."""
        stored = await self._last()
        if stored is None:
            return False
        if not 0 <= self._clock.now_ms() - stored.at_ms < SNAPSHOT_AGE_MS:
            return True
        run = await self._journal.read(stored.position, 1) if await self._journal.tail() > stored.position else ()
        needed = [commit_to(blob) for sealed in run for blob in self._wrap(sealed)[:1]]
        if stored.commitment is not None:
            needed.append(stored.commitment)
        return any([await self._is_pruned(commitment) for commitment in needed])

    async def _last(self) -> _Stored | None:
        """The last snapshot in this primary; if there is none, the beginning of the log. None if that was trimmed."""
        try:
            stored = decode_json(self._notes.get(_NOTE), _Stored)
            if stored.layer == self._primary.identity and stored.position <= await self._journal.tail():
                return stored
        except msgspec.DecodeError:
            pass
        if await self._journal.oldest() != 1:
            return _Stored(at_ms=0)
        (first,) = await self._journal.read(Position(0), 1)
        return _Stored(at_ms=first.batch.at_ms)

    async def _is_pruned(self, commitment: Commitment) -> bool:
        try:
            await without_archive(self._primary).get(commitment)
        except BlobMissing as error:
            return error.code == "DA_BLOB_PRUNED"
        return False
