"""Compares a journal with what the layers hold of its log, and finds the batches that the journal lacks.

A journal may end too early: a backup was restored, a disk forgot its last writes, or a server was replaced by a standby
that was behind. The layers then hold what was acknowledged since. If the coordinator wrote something else at those
positions, the log has *branches*: each continues from a batch that both have, and only one of them can be the log.

Only the position of each missing batch is held in memory, and the bytes of the first ones. The others are fetched again
when they are needed.

How far each layer was compared is noted on the disk, with the last batch of the journal at that time. So a
start reads only what is new. The note counts only if the journal still has that batch; a restored backup has the older
note, and reads more. While a branch is undecided the notes stay as they are, so that the next start finds it again.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from weft.ledger.availability.branches import Arrivals
from weft.ledger.availability.catalogue import Blobs, Catalogue, Entry, Looked, format_time
from weft.ledger.availability.layer import START, Commitment, Cursor, Kept, Layer, ordered
from weft.ledger.availability.notes import Notes
from weft.ledger.core.snapshot import Snapshot
from weft.ledger.journal import Journal
from weft.ledger.journal.snapshot_lineage import Relation, RunLineage, SnapshotLineage, compare_lineages
from weft.ledger.journal.snapshot_store import unseal_snapshot
from weft.model.batch import SealedBatch, abandoned_by, unseal
from weft.model.decoding import decode_json
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, JournalTrimmed, SnapshotDamaged
from weft.model.ids import ClusterId, Position, Term
from weft.model.signing_keys import PublicKey

COMPARED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Batches that a comparison with the layers keeps in memory. Later ones are fetched a second time."""

_READ_BATCHES: Final = 64
"""Batches of the journal whose digests are read at once."""
_LINEAGE_BATCHES: Final = 1_024
"""Batches at the journal's end that are compared with the terms in a snapshot."""
_ID_DIGITS: Final = 12
"""Digits that name a branch; enough to tell apart what people compare by eye."""

BatchKey = tuple[Position, Digest]


class HeldBatch(NamedTuple):
    """A batch in a layer that the journal lacks."""

    position: Position
    digest: Digest
    parent: Digest
    term: Term
    at_ms: int
    abandoned: frozenset[Digest]
    blobs: Blobs
    is_late: bool = False
    """Whether an ordered layer has a rival before it."""


class Branch(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive batches that the journal lacks, up to the last one.

    With `is_connected`, the first one continues a batch of the journal; otherwise what is between them is missing.
    """

    batches: Sequence[HeldBatch]
    is_connected: bool

    @property
    def branch_id(self) -> str:
        """What names the branch in commands: the beginning of its last batch's digest."""
        return name_branch(self.batches[-1].digest)

    @property
    def first(self) -> Position:
        """The first position at which it differs from the journal."""
        return self.batches[0].position

    @property
    def last(self) -> Position:
        """The last position that the layers hold of it."""
        return self.batches[-1].position

    @property
    def abandoned(self) -> frozenset[Digest]:
        """The first batches of branches that an operator gave up in favour of this one."""
        return frozenset().union(*(held.abandoned for held in self.batches))

    def __str__(self) -> str:
        names = ", ".join(dict.fromkeys(layer.name for held in self.batches for layer, _ in held.blobs))
        return f"{format_branch(self.branch_id, self.first, self.last, self.batches[-1].at_ms)} in {names}"


def name_branch(last_digest: Digest) -> str:
    """The id of the branch that ends with this batch."""
    return last_digest.hex()[:_ID_DIGITS]


def format_branch(branch_id: str, first: Position, last: Position, at_ms: int) -> str:
    """Describe a branch for people."""
    return f"branch {branch_id} with positions {first} to {last}, last written {format_time(at_ms)},"


def later_branch(one: Branch, other: Branch) -> Branch | None:
    """The branch that counts where two begin after the same batch; None if only an operator can decide.

    The same rule as in `weft.ledger.availability.branches`.
    """
    pairs = zip(one.batches, other.batches, strict=False)
    mine, theirs = next((mine, theirs) for mine, theirs in pairs if mine.digest != theirs.digest)
    if mine.digest in other.abandoned:
        return other
    if theirs.digest in one.abandoned:
        return one
    if mine.is_late != theirs.is_late:
        return other if mine.is_late else one
    if mine.term == theirs.term:
        return None
    return one if mine.term > theirs.term else other


def format_differing(branches: Sequence[Branch]) -> str:
    """Describe branches, each without the batches that all of them begin with."""
    held_by = [{held.digest for held in branch.batches} for branch in branches]
    common = set.intersection(*held_by) if len(branches) > 1 else set()
    own = [[held for held in branch.batches if held.digest not in common] for branch in branches]
    return "; ".join(str(Branch(batches=batches, is_connected=True)) for batches in own if batches)


class LogComparison:
    """Collects the batches of one cluster's log that layers hold and a journal lacks."""

    def __init__(self, journal: Journal, publisher: PublicKey, cluster_id: ClusterId) -> None:
        self._journal, self._publisher, self._cluster_id = journal, publisher, cluster_id
        self._held: dict[BatchKey, HeldBatch] = {}
        self._bodies: dict[Digest, bytes] = {}
        self._bodies_bytes = 0
        self._arrivals = Arrivals()
        self._run: dict[Position, Digest] = {}
        self._pieces: dict[BatchKey, list[tuple[Layer, Commitment]]] = {}

    async def read(self, layer: Layer, after: Cursor = START, looked: Looked | None = None) -> Cursor:
        """Read a layer from a cursor to its end; returns the next cursor. Raises `LayerFailed`."""
        catalogue = Catalogue((self._publisher,), self._cluster_id, looked)
        async for entries in catalogue.read(layer, after):
            for entry in entries:
                key = (entry.position, entry.digest)
                if not entry.is_batch:
                    if entry.position > await self._journal.tail():
                        self._pieces.setdefault(key, []).extend(entry.blobs)
                elif key not in self._held and not await self.has(*key):
                    # The check of that layer reports a damaged batch.
                    with suppress(JournalDamaged):
                        self._hold(entry, layer)
        return catalogue.cursor

    async def branches(self) -> list[Branch]:
        """What the journal lacks now, the longest branch first. One that forks again is listed once for each end.

        Branches that an operator gave up in favour of the journal's are left out.
        """
        self._run.clear()
        for key in [key for key in self._held if await self.has(*key)]:
            del self._held[key]
        parents = {(Position(held.position - 1), held.parent) for held in self._held.values()}
        found = [await self._follow_back(held) for key, held in self._held.items() if key not in parents]
        given_up = await self._given_up(min((branch.first for branch in found), default=None))
        return sorted((one for one in found if one.batches[0].digest not in given_up), key=lambda branch: -branch.last)

    async def has(self, position: Position, digest: Digest) -> bool:
        """Whether the journal has this batch. One that was trimmed cannot be compared and counts as the journal's."""
        if position not in self._run:
            tail, oldest = await self._journal.tail(), await self._journal.oldest()
            if position > tail:
                return False
            if position < oldest or oldest == 0:
                return True
            try:
                run = await self._journal.read(Position(position - 1), _READ_BATCHES)
            except JournalTrimmed:
                return True
            self._run = {sealed.batch.position: sealed.digest for sealed in run}
        return self._run.get(position) == digest

    async def fetch(self, held: HeldBatch) -> SealedBatch:
        """The whole batch, verified. Raises `LayerFailed`, `JournalDamaged`."""
        if (body := self._bodies.get(held.digest)) is not None:
            return unseal(body, held.position, held.digest)
        catalogue = Catalogue((self._publisher,), self._cluster_id)
        for layer, commitment in held.blobs:
            if entry := catalogue.enter(layer, Kept(commitment, 0, await layer.get(commitment))):
                return entry.unseal()
        raise JournalDamaged(
            f"{held.blobs[0][0].name} no longer returns the batch at position {held.position}", position=held.position
        )

    async def newest_snapshot(self) -> Snapshot | None:
        """The newest complete snapshot beyond the journal that may continue it. Raises `LayerFailed`."""
        tail = await self._journal.tail()
        own = await self._journal.read(
            Position(max(tail - _LINEAGE_BATCHES, await self._journal.oldest() - 1, 0)), _LINEAGE_BATCHES
        )
        for position, digest in sorted(self._pieces, reverse=True):
            if position <= tail:
                return None
            blobs = [await layer.get(commitment) for layer, commitment in self._pieces[position, digest]]
            try:
                snapshot = unseal_snapshot(blobs, (self._publisher,))
            except SnapshotDamaged:
                continue
            relation = compare_lineages(SnapshotLineage(snapshot), RunLineage(own)).relation if own else Relation.SAME
            if relation in (Relation.SAME, Relation.UNKNOWN):
                return snapshot
        return None

    async def _given_up(self, first: Position | None) -> set[Digest]:
        """The first batches of abandoned branches, which the journal names from a position on."""
        found: set[Digest] = set()
        if first is None or first > await self._journal.tail():
            return found
        after = Position(max(first - 1, await self._journal.oldest() - 1, 0))
        while run := await self._journal.read(after, _READ_BATCHES):
            found.update(*(abandoned_by(sealed.batch) for sealed in run))
            after = run[-1].batch.position
        return found

    def _hold(self, entry: Entry, layer: Layer) -> None:
        sealed = entry.unseal()
        if ordered(layer):
            self._arrivals.see(sealed)
        batch = sealed.batch
        self._held[batch.position, sealed.digest] = HeldBatch(
            position=batch.position,
            digest=sealed.digest,
            parent=batch.parent,
            term=batch.term,
            at_ms=batch.at_ms,
            abandoned=abandoned_by(batch),
            blobs=entry.blobs,
            is_late=sealed.digest in self._arrivals.late,
        )
        if self._bodies_bytes + len(sealed.body) <= COMPARED_BYTES_MAX:
            self._bodies[sealed.digest] = sealed.body
            self._bodies_bytes += len(sealed.body)

    async def _follow_back(self, last: HeldBatch) -> Branch:
        batches, held = [last], last
        while (before := self._held.get((Position(held.position - 1), held.parent))) is not None:
            batches.append(before)
            held = before
        is_connected = held.position == 1 or await self.has(Position(held.position - 1), held.parent)
        return Branch(batches=batches[::-1], is_connected=is_connected)


class _Note(msgspec.Struct, frozen=True, kw_only=True):
    """How far a layer was compared with a journal that ended with this batch."""

    identity: str
    position: Position
    digest: str
    cursor: str


async def read_cursor(notes: Notes, comparison: LogComparison, layer: Layer) -> Cursor:
    """Where to continue comparing a layer; its beginning if the note is of another layer or another journal."""
    try:
        note = decode_json(notes.get(_note_name(layer)), _Note)
        is_ours = note.identity == layer.identity and await comparison.has(
            note.position, Digest(bytes.fromhex(note.digest))
        )
    except msgspec.DecodeError, ValueError:
        return START
    return Cursor(note.cursor) if is_ours else START


async def write_cursors(notes: Notes, journal: Journal, cursors: Iterable[tuple[Layer, Cursor]]) -> None:
    """Note how far layers were compared. Call it only if the journal lacks nothing of what was read."""
    tail = await journal.tail()
    run = await journal.read(Position(tail - 1), 1) if await journal.oldest() > 0 else ()
    if not run:
        return
    for layer, cursor in cursors:
        note = _Note(identity=layer.identity, position=tail, digest=run[0].digest.hex(), cursor=cursor)
        await notes.put({_note_name(layer): msgspec.json.encode(note).decode()})


def _note_name(layer: Layer) -> str:
    return f"compared {layer.name}"
