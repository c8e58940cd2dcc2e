"""Stops a coordinator whose log another one has continued, in a primary layer with one order for all publishers.

Coordinators with separate journals may share a Celestia namespace. Of the batches with the same parent, the first on
the chain continues the log. So before a batch counts as available, the chain is read up to it. If a rival came earlier,
the coordinator acknowledges neither that write nor any later one. Rebuilds follow the same order
(`weft.ledger.availability.branches`).

A rival follows its parent on the chain, so reading begins there. An idle coordinator reads on, which keeps the next
check short, and shows that it was replaced before a client tries to write. A fallback has no such order: what it has
acknowledged is checked only when the primary takes it.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from weft.ledger.availability.catalogue import Catalogue
from weft.ledger.availability.layer import OrderedLayer, commit_to
from weft.ledger.availability.shipping import Shipping
from weft.ledger.availability.state import AvailabilityState
from weft.ledger.journal import Journal
from weft.model.batch import AUTHENTICATED_FORMAT, SealedBatch, abandoned_by
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, JournalFailed, LayerFailed
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log

IDLE_CHECK_MS: Final = 30_000
_READ_BATCHES: Final = 64


class ForkGuard:
    """Sets `Routing.fork` when a rival batch precedes one of the journal."""

    def __init__(
        self,
        layer: OrderedLayer,
        journal: Journal,
        shipping: Shipping,
        state: AvailabilityState,
        key: SigningKey,
        log: Log,
    ) -> None:
        self._layer, self._journal, self._shipping, self._state = layer, journal, shipping, state
        self._key, self._log = key, log
        self._reading = asyncio.Lock()
        self._catalogue: Catalogue | None = None
        self._publisher = key.public
        self._last: SealedBatch | None = None
        """The last batch that was checked."""
        self._children: dict[Digest, list[Digest]] = {}
        """For parents whose successor is not checked yet, the batches that name them, in the chain's order."""

    async def check(self, batches: Sequence[SealedBatch]) -> None:
        """Check consecutive batches that the layer has taken. Raises `LayerFailed` unless they continue the log."""
        async with self._reading:
            catalogue = await self._catalogue_for(batches[0])
            await self._read(catalogue, batches[0].batch.position)
            for sealed in batches:
                children = self._children.pop(sealed.batch.parent, [])
                # Writers of unsigned batches may be earlier versions, which acknowledged them in any order.
                if sealed.batch.format != AUTHENTICATED_FORMAT:
                    continue
                if sealed.digest in children:
                    children = children[: children.index(sealed.digest)]
                elif sealed.batch.position > self._shipping.inherited:
                    self._catalogue = None
                    raise LayerFailed(
                        f"{self._layer.name} has taken the batch at position {sealed.batch.position}, but does not "
                        "list it yet",
                        layer=self._layer.name,
                    )
                await self._refuse_rivals(children, sealed.batch.position)
            self._last = batches[-1]

    async def until_checked(self, position: Position) -> None:
        """Wait until a batch has passed its check, or is in a fallback. Raises `LayerFailed`."""
        within_s = self._shipping.available_ms_max / 1_000
        await self._state.until(lambda now: now.available >= position or bool(now.fork), within_s)
        if (now := self._state.now).available < position:
            raise LayerFailed(now.fork or f"no layer has the log up to position {position} yet", layer=self._layer.name)

    async def watch(self) -> None:
        """Read new blocks while nothing is written, until cancelled."""
        while True:
            await asyncio.sleep(IDLE_CHECK_MS / 1_000)
            await self.look()

    async def look(self) -> None:
        """Read the blocks since the last check, for a batch that continues the log without this coordinator."""
        async with self._reading:
            now, last = self._state.now, self._last
            if self._catalogue is None or last is None or now.fork or last.batch.position != now.committed:
                return
            with suppress(LayerFailed, JournalFailed):
                await self._read(self._catalogue, position := Position(last.batch.position + 1))
                if last.batch.format == AUTHENTICATED_FORMAT and await self._journal.tail() < position:
                    await self._refuse_rivals(self._children.get(last.digest, []), position)

    async def _catalogue_for(self, first: SealedBatch) -> Catalogue:
        """The reader of the last check if this batch is the next; otherwise a new one, which begins at its parent."""
        continues = self._last is not None and self._last.digest == first.batch.parent
        self._last = None
        if self._catalogue is not None and continues and self._publisher == self._key.public:
            return self._catalogue
        catalogue = Catalogue((self._key.public,), first.batch.cluster_id)
        if self._catalogue is not None and continues:
            catalogue.cursor = self._catalogue.cursor
        else:
            self._children.clear()
            parent = first.batch.position - 1
            known = [first] if parent == 0 else []
            if 0 < await self._journal.oldest() <= parent:
                known += await self._journal.read(Position(parent - 1), 1)
            for sealed in known:
                catalogue.cursor = await self._layer.cursor_before(commit_to(self._shipping.wrap(sealed)[0]))
        self._catalogue, self._publisher = catalogue, self._key.public
        return catalogue

    async def _read(self, catalogue: Catalogue, first: Position) -> None:
        """Note the new batches from a position on. Those far beyond the journal cannot have their parent in it."""
        async for entries in catalogue.read(self._layer, catalogue.cursor):
            for entry in entries:
                if entry.is_batch and first <= entry.position <= self._state.now.committed + 1:
                    with suppress(JournalDamaged):
                        self._children.setdefault(entry.unseal().batch.parent, []).append(entry.digest)

    async def _refuse_rivals(self, rivals: Sequence[Digest], position: Position) -> None:
        """Stop all writes, unless an operator has abandoned these batches in favour of the journal's."""
        left, after = set(rivals), Position(position - 1)
        while left and (run := await self._journal.read(after, _READ_BATCHES)):
            left.difference_update(*(abandoned_by(sealed.batch) for sealed in run))
            after = run[-1].batch.position
        if not left:
            return
        fork = (
            f"another coordinator has continued this log in {self._layer.name} from position {position}, so this one "
            "accepts no more writes, and its state is outdated. Stop it and use the other one, or select a branch "
            "with `weft ledger branches` and `weft ledger choose`. Several coordinators need a shared journal"
        )
        self._log.error("the log has forked", reason=fork)
        self._state.update(fork=fork)
        raise LayerFailed(fork, layer=self._layer.name)
