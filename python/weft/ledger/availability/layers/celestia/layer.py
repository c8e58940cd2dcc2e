"""The Celestia layer: signed blobs in a namespace of a public chain, with a local archive because nodes prune.

`weft.ledger.availability.shipping` sends the log here.

If the answer to a submission is lost, `submitting` searches for the blob before it sends it again. Anyone may publish
in the namespace; blobs without this cluster's signature are counted and skipped. The node is not trusted: a blob's two
commitments, the chain's and ours, are computed from its bytes. Scans and pruned blobs come from the archive. If a
pruned height was never archived, `BlobPruned` names it, so gaps are never skipped silently.

A cursor is the next position to read, `height:ordinal`.
"""

import asyncio
import contextlib
import logging
from typing import Final

from weft.ledger.availability.archive import Archive, Location
from weft.ledger.availability.blob_parts import CELESTIA_BLOB_BYTES_MIN
from weft.ledger.availability.layer import (
    LAYER_PROBE_MS_MAX,
    LAYER_SCAN_BLOBS_MAX,
    START,
    UNREAD,
    Commitment,
    Cursor,
    Kept,
    Layer,
    LayerHealth,
    OrderedLayer,
    Receipt,
    Scan,
    check_size,
    commit_to,
    whole_number,
)
from weft.ledger.availability.layers.celestia.chain import Chain
from weft.ledger.availability.layers.celestia.deadline import Deadline
from weft.ledger.availability.layers.celestia.node import CelestiaNode
from weft.ledger.availability.layers.celestia.node_errors import LAYER, CallFailed, failure
from weft.ledger.availability.layers.celestia.rpc import Rpc
from weft.ledger.availability.layers.celestia.submitting import CELESTIA_GROUP_BLOBS_MAX, Submitter
from weft.ledger.availability.layers.celestia.unavailability import FailedPuts
from weft.ledger.availability.layers.concurrent_fetches import end_all
from weft.ledger.availability.read_heights import Origin
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.ledger.journal.envelope import Publisher
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.celestia_namespace import Namespace
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import BlobDamaged, BlobMissing, BlobPruned, BlobTooLarge, Closed, LayerFailed, LayerRefused
from weft.model.ids import ClusterId
from weft.runtime.interfaces import Clock, Http

CELESTIA_POLL_MS: Final = 500
"""How often a node is asked for a new block: five times per block."""
CELESTIA_SLOW_MS: Final = 1_000
"""A node that takes longer to return the head of its chain is degraded."""
CELESTIA_SCAN_MS: Final = 5_000
"""After this time a scan returns what it has, so that its caller can show progress."""

_log: Final = logging.getLogger(__name__)


class CelestiaLayer:
    """Blobs on the chain. Only one process submits to a namespace at a time: the writer of the log."""

    name: Final = LAYER
    puts_at_once: Final = CELESTIA_GROUP_BLOBS_MAX
    """One transaction takes as many blobs, in the order of the puts. Each transaction waits for a block."""

    def __init__(
        self,
        http: Http,
        clock: Clock,
        archive: Archive,
        publisher: Publisher,
        *,
        rpc_url: str,
        namespace: Namespace,
        token: str | None,
        auth_header: str,
        timeout_ms: int,
        gas_price: float | None = None,
        poll_ms: int = CELESTIA_POLL_MS,
        network: str | None = None,
    ) -> None:
        """`network` is the one that DA_NETWORK names. A node of another one is used, and reported."""
        self.identity = celestia_identity(namespace)
        self.blob_bytes_max = LAYER_BLOB_BYTES_MAX
        """The known limit of this node. It is lowered when the node refuses a larger blob."""
        self._clock = clock
        self._archive = archive
        self._publisher = publisher
        self._timeout_ms = timeout_ms
        self._network = network
        self._mismatch: str | None = None
        self._node = CelestiaNode(Rpc(http, rpc_url, token, auth_header), namespace)
        self._chain = Chain(self._node, archive, publisher, clock, poll_ms)
        self._submitter = Submitter(self._node, self._chain, archive, self._deadline, poll_ms, gas_price)
        self._failed = FailedPuts(clock)
        self._retry: asyncio.Task[None] | None = None
        self._archive_to = 0
        self._archiving: asyncio.Task[None] | None = None

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob; it is in the archive and in a block when this returns."""
        check_size(blob, self.name, self.blob_bytes_max)
        deadline = self._deadline()
        commitment = commit_to(blob)
        location = await self._lasting_location(commitment, deadline)
        if location is not None:
            self._failed.arrived(blob)
            return Receipt(commitment, location.height)
        sealed = self._publisher.outer(blob)
        try:
            await self._archive.keep([(commitment, blob)])
            height = await self._submitter.submit(commitment, sealed, await self._node.mark(sealed), deadline)
        except BlobTooLarge:
            # This does not show whether puts work in general; the caller must split the blob.
            smaller_bytes = 1 << (len(blob) - 1).bit_length() - 1
            self.blob_bytes_max = min(self.blob_bytes_max, max(CELESTIA_BLOB_BYTES_MIN, smaller_bytes))
            raise
        except LayerFailed as error:
            self._failed.note(blob, error)
            raise
        self._failed.clear()
        self._archive_up_to(height)
        return Receipt(commitment, height)

    @property
    def ordered(self) -> OrderedLayer:
        """The chain orders the blobs of all publishers."""
        return self

    async def cursor_before(self, commitment: Commitment) -> Cursor:
        """The beginning of the block in which the archive has first seen a blob."""
        location = await self._archive.location_of(commitment)
        return START if location is None else _format(location.height, 0)

    async def next_height(self) -> int:
        """The lowest height at which a blob that is put from now on can be."""
        return (await self._chain.held(self._deadline())).last + 1

    async def note_origin(self, cluster_id: ClusterId, height: int) -> None:
        """Record that a new log has no blob below a height."""
        await self._archive.note_origin(Origin(cluster_id, height))

    async def origin_of(self, cluster_id: ClusterId) -> Cursor:
        """Where a log that was begun on this disk starts, while the node has that block; otherwise `START`."""
        if (await self._archive.origin()).cluster_id != cluster_id:
            return START
        tail, _ = await self._chain.held(self._deadline())
        origin = await self._archive.origin()
        return _format(origin.height, 0) if origin.height > tail else START

    def without_archive(self) -> Layer:
        """The blobs that the node has now, without the archive."""
        return ChainOnly(self)

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified, from the chain or the archive."""
        location = await self._find(commitment)
        try:
            return await self.get_from_chain(commitment, location)
        except (BlobMissing, BlobDamaged) as gone:
            try:
                return await self._archive.read(commitment)
            except BlobMissing as error:
                raise gone from error

    async def get_from_chain(self, commitment: Commitment, location: Location | None = None) -> bytes:
        """Return a blob, verified, from the chain. Raises `BlobMissing`, `BlobPruned`, `BlobDamaged`."""
        location = location or await self._find(commitment)
        try:
            blob = await self._chain.get(location, self._deadline())
        except BlobMissing:
            # It may have been put again since.
            last = await self._archive.location_of(commitment, is_last=True)
            if last in (None, location):
                raise
            blob = await self._chain.get(last, self._deadline())
        if commit_to(blob) != commitment:
            raise BlobDamaged(
                f"the blob at height {location.height} is not {commitment}", layer=self.name, commitment=commitment
            )
        return blob

    async def _find(self, commitment: Commitment) -> Location:
        location = await self._archive.location_of(commitment)
        if location is None:
            await self._read_new(Deadline(self._clock, min(self._timeout_ms, REQUEST_MS_MAX // 2), self.name))
            location = await self._archive.location_of(commitment)
        if location is None:
            raise BlobMissing(f"there is no blob {commitment} on the chain", layer=self.name, commitment=commitment)
        return location

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return this cluster's blobs after a cursor; those that the node has pruned come from the archive."""
        deadline = self._deadline()
        height, ordinal = _parse(after)
        count_max = min(count_max, LAYER_SCAN_BLOBS_MAX)
        tail, head = await self._chain.held(deadline)
        if height < tail:
            end = await self._end_of_archived(height, tail, is_start=not after)
            stretch = await self._from_archive(height, ordinal, end, count_max)
            if not stretch.is_end or end < tail:
                # What was archived comes first; the next scan reports a gap.
                return stretch._replace(is_end=False)
            if stretch.kept or stretch.damaged or head < tail:
                return stretch._replace(is_end=head < tail)
            height, ordinal = tail, 0
        return await self._from_chain(height, ordinal, head, count_max, deadline)

    async def scan_chain(self, after: Cursor, count_max: int) -> Scan:
        """Like `scan`, from what the node has now. Blobs that were there and are not returned count as damaged."""
        deadline = self._deadline()
        height, ordinal = _parse(after)
        tail, head = await self._chain.held(deadline)
        if height < tail:
            height, ordinal = tail, 0
        count_max = min(count_max, LAYER_SCAN_BLOBS_MAX)
        return await self._from_chain(height, ordinal, head, count_max, deadline, completes=False)

    async def probe(self) -> LayerHealth:
        """Check whether the node is synced and answers; degraded when it is slow, or when the last put failed.

        A node may answer reads but never include a submission. After a while without one it counts as unavailable, so
        that other layers are used. It gets no puts then, so the probe puts the last failed blob again.
        """
        deadline = Deadline(self._clock, min(self._timeout_ms, LAYER_PROBE_MS_MAX), self.name)
        try:
            began_ms = self._clock.monotonic_ms()
            syncing = asyncio.ensure_future(self._node.sync_state(deadline.check()))
            try:
                head = await self._node.head(deadline.check())
                took_ms = self._clock.monotonic_ms() - began_ms
                state = await syncing
            finally:
                await end_all([syncing])
        except CallFailed as error:
            raise failure(error) from error
        self._check_network()
        if state.to_height > state.height or head < 1:
            raise LayerFailed(
                f"the node is syncing: it is at height {state.height} of {state.to_height}", layer=self.name
            )
        if (failed := self._failed.last) is None:
            return LayerHealth.DEGRADED if took_ms > CELESTIA_SLOW_MS else LayerHealth.HEALTHY
        if not self._failed.make_unavailable:
            return LayerHealth.DEGRADED
        if self._retry is None or self._retry.done():
            self._retry = asyncio.create_task(self._put_again(failed.blob), name="celestia trial")
        raise LayerFailed(f"the node responds but accepts no blobs: {failed.reason}", layer=self.name)

    def _check_network(self) -> None:
        if self._network is None or (chain_id := self._node.chain_id) is None:
            return
        found = network_of(chain_id)
        said = f"DA_NETWORK is {self._network}, but the node at DA_RPC_URL belongs to chain {chain_id} ({found})"
        mismatch = None if found == self._network else said
        if mismatch not in (None, self._mismatch):
            _log.warning("%s", mismatch)
        self._mismatch = mismatch

    @property
    def doubt(self) -> str | None:
        """Why the chain that answered last is not the public one that was named. `local` may be only the default."""
        return None if self._network == "local" else self._mismatch

    async def close(self) -> None:
        """Cancel running work and close the archive."""
        await self._submitter.close()
        await end_all(task for task in (self._archiving, self._retry) if task is not None)
        await self._archive.close()

    def _deadline(self) -> Deadline:
        return Deadline(self._clock, self._timeout_ms, self.name)

    async def _lasting_location(self, commitment: Commitment, deadline: Deadline) -> Location | None:
        """Where a blob is and will stay for some time; None if it must be submitted (again)."""
        while (location := await self._archive.location_of(commitment)) is not None:
            if await self._is_aging(location, deadline):
                last = await self._archive.location_of(commitment, is_last=True)
                if last is None or await self._is_aging(last, deadline):
                    return None
                location = last
            if await self._is_there(location, deadline):
                return location
            if await self._chain.lacks_block(location.height, deadline):
                # The blob is still in the chain, and if the archive forgot the height, no scan could pass it.
                last = await self._archive.location_of(commitment, is_last=True)
                return last if last is not None and await self._is_there(last, deadline) else None
            await self._archive.forget(location)
        return None

    async def _is_aging(self, location: Location, deadline: Deadline) -> bool:
        """Whether the node has pruned a blob, or will soon: it is in the older half of the blocks that are left.

        Such a blob is submitted again when it is put, and keeps its old position in the archive.
        """
        tail, head = await self._chain.tail(deadline), await self._chain.head(deadline)
        return tail > 1 and location.height - tail < (head - tail) // 2

    async def _is_there(self, location: Location, deadline: Deadline) -> bool:
        """Whether a blob is still at its recorded position. A network that was restarted from scratch has lost it."""
        try:
            await self._chain.get(location, deadline)
        except BlobMissing:
            return False
        return True

    async def _read_new(self, deadline: Deadline) -> None:
        """Read new blocks, so that every blob since the log's origin has its position in the archive."""
        tail, head = await self._chain.held(deadline)
        first = max(tail, (await self._archive.origin()).height)
        read_to = first - 1
        try:
            while read_to < head:
                deadline.check()
                read_to = await self._chain.reader.read_on(read_to + 1, head, deadline, with_old=True)
        except LayerFailed as error:
            if read_to < first or deadline.left_ms > 0:
                raise
            raise LayerFailed(
                f"the chain was read up to height {read_to} of {head}, and the blob may be in a later block; try again",
                layer=self.name,
                reason=UNREAD,
            ) from error

    async def _put_again(self, blob: bytes) -> None:
        """Repeat a put to find out whether puts work; `put` records the result."""
        with contextlib.suppress(LayerFailed, Closed):
            await self.put(blob)

    def _archive_up_to(self, height: int) -> None:
        """Archive blocks up to a height in the background, so that the archive has no gaps when the node prunes."""
        self._archive_to = max(self._archive_to, height)
        if self._archiving is None or self._archiving.done():
            self._archiving = asyncio.create_task(self._archive_blocks(), name="celestia archive")

    async def _archive_blocks(self) -> None:
        try:
            # A new archive starts at its first put; a scan from the beginning reads earlier blocks.
            first, span = self._archive_to, await self._archive.span_from(0, with_old=True)
            tail, _ = await self._chain.held(self._deadline())
            first = max(tail, (await self._archive.origin()).height, first if span is None else min(first, span.first))
            while first <= self._archive_to:
                first = await self._chain.reader.read_on(first, self._archive_to, self._deadline(), with_old=True) + 1
        except LayerFailed:
            # The next put continues from here.
            return

    async def _end_of_archived(self, height: int, tail: int, *, is_start: bool) -> int:
        """The first height from a pruned one on for which the archive cannot answer. Raises `BlobPruned` for a gap."""
        span = await self._archive.span_from(height, with_old=True)
        if span is not None and (is_start or span.first <= height):
            return min(span.last + 1, tail)
        if is_start:
            return tail
        end = tail if span is None else min(span.first, tail)
        # A blob that was put from here is archived even if its block was never read.
        if put := await self._archive.locations(height, 0, end, 1):
            end = put[0].height
        if end == height:
            return height + 1
        raise BlobPruned(
            f"the node has pruned everything below {tail}, and the blocks from {height} to {end - 1} were never read "
            "by this archive; rebuild from a snapshot or from another layer",
            layer=self.name,
            height=height,
            after=_format(end, 0),
        )

    async def _from_archive(self, height: int, ordinal: int, tail: int, count_max: int) -> Scan:
        locations = await self._archive.locations(height, ordinal, tail, count_max)
        kept: list[Kept] = []
        damaged: list[Commitment] = []
        for location in locations:
            try:
                kept.append(Kept(location.commitment, location.height, await self._archive.read(location.commitment)))
            except BlobDamaged, BlobMissing:
                damaged.append(location.commitment)
        if len(locations) < count_max:
            return Scan(kept, _format(tail, 0), is_end=True, damaged=damaged)
        return Scan(kept, _format(locations[-1].height, locations[-1].ordinal + 1), is_end=False, damaged=damaged)

    async def _from_chain(
        self, height: int, ordinal: int, head: int, count_max: int, deadline: Deadline, *, completes: bool = True
    ) -> Scan:
        kept: list[Kept] = []
        damaged: list[Commitment] = []
        foreign_count, keys = 0, list[str]()

        def part_before(height: int, ordinal: int) -> Scan:
            left = max(0, head - height + 1)
            return Scan(kept, _format(height, ordinal), left == 0, damaged, foreign_count, keys, left)

        enough_ms = min(CELESTIA_SCAN_MS, self._timeout_ms // 2)
        async for heights, reached in self._chain.walk(height, head, deadline, completes=completes):
            for read in heights:
                if read.height > height or ordinal == 0:
                    foreign_count += read.foreign_count
                    keys += read.foreign_keys
                    damaged += read.damaged
                for found in read.found:
                    if read.height == height and found.location.ordinal < ordinal:
                        continue
                    if len(kept) == count_max:
                        return part_before(read.height, found.location.ordinal)
                    kept.append(Kept(found.location.commitment, read.height, found.blob))
            if reached == head or self._timeout_ms - deadline.left_ms >= enough_ms:
                return part_before(reached + 1, 0)
        return part_before(height, ordinal)


class ChainOnly(WrappedLayer):
    """A Celestia layer without its archive, for checks."""

    def __init__(self, layer: CelestiaLayer) -> None:
        super().__init__(layer)
        self._chain = layer

    @property
    def doubt(self) -> str | None:
        """Why the chain is not the one that was meant; None if it is."""
        return self._chain.doubt

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob from the chain."""
        return await self._chain.get_from_chain(commitment)

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return blobs from the chain."""
        return await self._chain.scan_chain(after, count_max)


def celestia_identity(namespace: Namespace) -> str:
    """The identity of a namespace, whichever node is used.

    Known limit: the same namespace on another chain has the same identity.
    """
    return f"{LAYER}:{namespace.hex()}"


def network_of(chain_id: str) -> str:
    """The name that DA_NETWORK has for a chain. Every chain but the two public ones is `local`."""
    return "mainnet" if chain_id == "celestia" else "mocha" if chain_id.startswith("mocha") else "local"


def _parse(cursor: Cursor) -> tuple[int, int]:
    if not cursor:
        return 0, 0
    height, colon, ordinal = cursor.partition(":")
    if not colon:
        raise LayerRefused(f"{cursor!r} is not a cursor of the {LAYER} layer; start with an empty one", layer=LAYER)
    return whole_number(height, cursor, LAYER), whole_number(ordinal, cursor, LAYER)


def _format(height: int, ordinal: int) -> Cursor:
    return Cursor(f"{height}:{ordinal}")
