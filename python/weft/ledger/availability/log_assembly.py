"""Rebuilds the state from a journal, or from the copies in availability layers.

`weft.coordinator.recovery` decides when that happens; this file only puts the log together.

Layers return signed envelopes in no particular order: some twice, some of other clusters, some of them snapshots.
Batches are applied in the order of their positions with the same `follow` that every coordinator uses. So a missing,
changed or misplaced batch is found before anything builds on it, and is named by its position. If the log has a gap and
there is a snapshot after it, the rebuild restarts from the snapshot. Several layers may be read one after the other,
because one may have what another lacks.

`weft.ledger.journal.snapshot_lineage` uses the available batches to decide to which log a snapshot belongs. Snapshots
that were skipped, or used without proof, are reported to the target as a `Doubt`. If two batches have the same
position, `weft.ledger.availability.branches` decides between them. If the wrong one was already applied, everything is
read again.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from types import MappingProxyType
from typing import Final

import msgspec

from weft.ledger.availability.branches import Branches, Chosen, OtherBranch, choose
from weft.ledger.availability.catalogue import Catalogue, Entry
from weft.ledger.availability.layer import Layer, ordered
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import Answered, Snapshot, restore
from weft.ledger.core.state import State
from weft.ledger.journal.envelope import Envelope
from weft.ledger.journal.interface import Journal
from weft.ledger.journal.repeated_requests import REPEAT_WINDOW_COUNT, find_answers
from weft.ledger.journal.snapshot_lineage import Doubt, Relation, RunLineage, SnapshotLineage, compare_lineages, runs_of
from weft.ledger.journal.snapshot_store import join_pieces
from weft.model.batch import SealedBatch, abandoned_by
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, LogForked, SnapshotDamaged
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import PublicKey

REBUILD_FORKS_MAX: Final = 32
"""The number of abandoned branches of a log that a rebuild can handle. Layers are read once for each."""

_SLICE: Final = 16
"""Batches applied before other tasks run. With the largest batches this takes some tens of milliseconds."""


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a rebuild. Of the `blobs` read, `passed_over` were from other clusters or damaged.

    `end` is the log's last position, 0 if it is unknown.
    """

    source: str
    position: Position
    events: int
    blobs: int = 0
    passed_over: int = 0
    end: Position = Position(0)
    heights_left: int = 0

    def __str__(self) -> str:
        looked_at = f", {self.blobs} blobs read, {self.passed_over} ignored" if self.blobs else ""
        left = f", {self.heights_left} blocks to go" if self.heights_left else ""
        return f"{self.source}: position {self.position}, {self.events} events{looked_at}{left}"


class Target:
    """Receives the rebuilt batches and builds the state; subclasses also write a journal.

    `begin` comes first if there is a snapshot, then `take` once for each batch, in order. `forget` starts all over.
    """

    def __init__(self) -> None:
        self.state = State()
        self._answers: OrderedDict[str, Answered] = OrderedDict()
        self.began_at = Position(0)
        self.doubts: list[Doubt] = []
        """Snapshots that a person should check."""

    @property
    def answered(self) -> list[Answered]:
        """The answers of the last named requests, oldest first, as a coordinator remembers them."""
        return list(self._answers.values())

    async def forget(self) -> None:
        """Start again from nothing."""
        self.state, self._answers, self.began_at = State(), OrderedDict(), Position(0)
        self.doubts.clear()

    async def begin(self, snapshot: Snapshot) -> None:
        """Discard the rebuilt state and continue from a snapshot. Raises `SnapshotDamaged`."""
        self.state = restore(snapshot)
        self._answers = OrderedDict((answered.cause, answered) for answered in snapshot.answered)
        self.began_at = snapshot.position

    async def take(self, sealed: SealedBatch) -> None:
        """Apply one more batch. Raises `JournalDamaged` when it is not the next one."""
        self.state.merge(follow(self.state, sealed))
        for answered in find_answers(sealed.batch):
            self._answers[answered.cause] = answered
            if len(self._answers) > REPEAT_WINDOW_COUNT:
                self._answers.popitem(last=False)


class JournalTarget(Target):
    """Also writes the batches to an empty journal."""

    def __init__(self, journal: Journal, empty: Callable[[], Awaitable[Journal]]) -> None:
        """`empty` clears the journal and opens it again; called only if a gap makes it necessary."""
        super().__init__()
        self.journal = journal
        self._empty = empty

    async def forget(self) -> None:
        """Clear the journal."""
        if self.state.marks.position > 0:
            self.journal = await self._empty()
        await super().forget()

    async def begin(self, snapshot: Snapshot) -> None:
        """Make the journal continue after the snapshot."""
        if self.state.marks.position > 0:
            self.journal = await self._empty()
        await super().begin(snapshot)
        await self.journal.begin(snapshot.position, snapshot.log_digest)

    async def take(self, sealed: SealedBatch) -> None:
        """Apply a batch and append it to the journal."""
        expected = self.state.marks.position
        await super().take(sealed)
        await self.journal.append(sealed, expected)


OnProgress = Callable[[Progress], None]

_AGAINST: Final = MappingProxyType(
    {
        Relation.LOST: (
            "batches of a later term differ from it, so it belongs to a branch that was abandoned at position"
        ),
        Relation.RIVAL: (
            "the available batches are of another branch, and it is unknown which one is authoritative; they differ "
            "from position"
        ),
    }
)
"""Why a snapshot is skipped; a position follows."""


async def rebuild_from_journal(
    journal: Journal,
    target: Target,
    report: OnProgress,
    *,
    until: Position | None = None,
    base: Snapshot | None = None,
) -> None:
    """Apply a journal, optionally up to a position. `base` is the snapshot to start from if the journal was trimmed.

    Raises `JournalDamaged` at the first wrong batch, and `JournalTrimmed` when the base is missing or too old.
    """
    if base is not None and await journal.oldest() > 1:
        await target.begin(base)
    while until is None or target.state.marks.position < until:
        run = await journal.read(target.state.marks.position, _SLICE)
        if not run:
            return
        for sealed in run:
            if until is not None and sealed.batch.position > until:
                return
            await target.take(sealed)
        report(Progress(source="journal", position=target.state.marks.position, events=target.state.marks.sequence))
        await asyncio.sleep(0)


async def rebuild_from_layers(
    layers: Sequence[Layer],
    public_keys: Collection[PublicKey],
    target: Target,
    report: OnProgress,
    *,
    cluster_id: ClusterId | None = None,
    until: Position | None = None,
    chosen: Chosen = MappingProxyType({}),
    base: Position = Position(0),  # noqa: B008 - a number.
) -> Chosen:
    """Rebuild from the combined content of these layers. Returns which branches were chosen where the log forks.

    To rebuild the same log again, pass the result as `chosen`, and as `base` the position of the snapshot from which
    the first rebuild started; earlier batches are then ignored. Raises `JournalDamaged` naming the first position that
    no layer has, or the position of a fork that cannot be decided.
    """
    for _ in range(REBUILD_FORKS_MAX):
        try:
            await _Assembly(target, until, chosen, base).read(layers, Catalogue(public_keys, cluster_id), report)
        except OtherBranch as other:
            before = {position: digest for position, digest in chosen.items() if position < other.position}
            chosen = before | {other.position: other.digest}
            await target.forget()
        else:
            return chosen
    names = ", ".join(layer.name for layer in layers)
    raise JournalDamaged(
        f"the log in {names} forks more than {REBUILD_FORKS_MAX} times, last at position {max(chosen)}",
        path=names,
        position=max(chosen),
    )


class _Assembly:
    """Batches and snapshot pieces that were read before they can be applied."""

    def __init__(self, target: Target, until: Position | None, chosen: Chosen, base: Position) -> None:
        self._target = target
        self._base = base
        self._until = until
        self._chosen = chosen
        self._branches = Branches(chosen)
        self._lost: set[Digest] = set()
        self._waiting: dict[int, dict[Digest, SealedBatch]] = {}
        self._pieces: dict[int, dict[Digest, list[Envelope]]] = {}

    async def read(self, layers: Sequence[Layer], catalogue: Catalogue, report: OnProgress) -> None:
        """Read the layers from start to end, and apply their batches as soon as they are next."""
        for layer in layers:
            async for entries in catalogue.read(layer):
                for entry in entries:
                    try:
                        if entry.is_batch and ordered(layer):
                            self._branches.arrivals.see(entry.unseal())
                        self.offer(entry)
                    except JournalDamaged:
                        catalogue.passed_over += 1
                await self.go_on()
                marks = self._target.state.marks
                report(
                    Progress(
                        source=layer.name,
                        position=marks.position,
                        events=marks.sequence,
                        blobs=catalogue.blob_count,
                        passed_over=catalogue.passed_over,
                        heights_left=catalogue.heights_left,
                    )
                )
        await self.finish(", ".join(layer.name for layer in layers))

    def offer(self, entry: Entry) -> None:
        """Add an entry. Ignores what was applied or offered already, or is beyond the end of the rebuild."""
        position, digest = entry.position, entry.digest
        if self._until is not None and position > self._until:
            return
        if not entry.is_batch:
            if position > self._position:
                # Each of two branches may have a snapshot at this position.
                self._pieces.setdefault(position, {}).setdefault(digest, []).append(entry.envelope)
        elif not self._branches.followed(position, digest) and digest not in self._waiting.get(position, ()):
            self._take_in(entry.unseal())

    def _take_in(self, sealed: SealedBatch) -> None:
        self._branches.abandoned |= abandoned_by(sealed.batch)
        if self._position < sealed.batch.position <= self._base:
            return
        if sealed.batch.position <= self._position:
            self._branches.note(sealed)
            return
        self._waiting.setdefault(sealed.batch.position, {})[sealed.digest] = sealed

    async def go_on(self, *, at_the_end: bool = False) -> None:
        """Apply every batch that is next."""
        count = 0
        while (sealed := self._next(at_the_end)) is not None:
            found = self._waiting.pop(self._position + 1)
            await self._target.take(sealed)
            self._branches.follow(sealed)
            for other in found.values():
                self._branches.note(other)
            count += 1
            if count % _SLICE == 0:
                await asyncio.sleep(0)
        # A snapshot is only needed to skip a gap, and there is none before the current position.
        for position in [position for position in self._pieces if position <= self._position]:
            del self._pieces[position]

    async def finish(self, names: str) -> None:
        """Apply the rest. A gap is skipped with a later snapshot, or raises an error."""
        await self.go_on(at_the_end=True)
        self._settle_branches()
        while self._waiting or self._beyond():
            snapshot = self._newest_whole()
            if snapshot is None:
                break
            await self._target.begin(snapshot)
            self._branches.begin(self._position, self._target.state.marks.log_digest, snapshot.ledger.term)
            behind = [sealed for sealed in self._all_waiting() if sealed.batch.position <= self._position]
            for sealed in behind:
                self._branches.note(sealed)
            self._waiting = {position: found for position, found in self._waiting.items() if position > self._position}
            await self.go_on(at_the_end=True)
            self._settle_branches()
        if self._waiting:
            missing = self._position + 1
            passed_over = "".join(f"; {doubt}" for doubt in self._target.doubts if not doubt.is_followed)
            raise JournalDamaged(
                f"{names} has no batch for position {missing}, and the log continues at {min(self._waiting)}; read "
                f"another layer as well, or the journal{passed_over}",
                path=names,
                position=missing,
            )
        if self._position == 0:
            raise JournalDamaged(f"no part of this cluster's log is in {names}", path=names, position=1)

    @property
    def _position(self) -> Position:
        return self._target.state.marks.position

    def _next(self, at_the_end: bool) -> SealedBatch | None:
        parent = self._target.state.marks.log_digest
        found = self._waiting.get(self._position + 1, {}).values()
        fitting = [sealed for sealed in found if sealed.batch.parent == parent]
        branches = self._branches
        fitting = choose(
            Position(self._position + 1), fitting, self._chosen, branches.abandoned, branches.arrivals.late
        )
        if len(fitting) <= 1:
            return fitting[0] if fitting else None
        # Two batches of one term fit. The one that the next batch names as its parent was committed. Without a next
        # batch this cannot be decided.
        named = {sealed.batch.parent for sealed in self._waiting.get(self._position + 2, {}).values()}
        chosen = [sealed for sealed in fitting if sealed.digest in named]
        if at_the_end and len(chosen) != 1:
            raise LogForked(
                f"two batches claim position {self._position + 1}, and it is unknown which was committed",
                position=self._position + 1,
            )
        return chosen[0] if len(chosen) == 1 else None

    def _all_waiting(self) -> list[SealedBatch]:
        return [sealed for found in self._waiting.values() for sealed in found.values()]

    def _settle_branches(self) -> None:
        """Drop batches of abandoned branches and of terms that had already ended, because none of them can be next.

        Raises `OtherBranch` when the applied branch is the abandoned one, and `JournalDamaged`.
        """
        lost = self._branches.judge(self._all_waiting())
        self._lost |= lost
        ledger = self._target.state.ledger
        ended = 0 if ledger is None else ledger.term
        left = {
            position: {
                digest: sealed for digest, sealed in found.items() if digest not in lost and sealed.batch.term >= ended
            }
            for position, found in self._waiting.items()
        }
        self._waiting = {position: found for position, found in left.items() if found}

    def _beyond(self) -> bool:
        return any(position > self._position for position in self._pieces)

    def _newest_whole(self) -> Snapshot | None:
        """The newest complete snapshot after the current position."""
        for position in sorted(self._pieces, reverse=True):
            if position <= self._position:
                return None
            found = self._pieces[position]
            while found:
                _, pieces = found.popitem()
                try:
                    snapshot = join_pieces(pieces)
                except SnapshotDamaged:
                    continue
                if self._may_follow(snapshot):
                    return snapshot
            del self._pieces[position]
        return None

    def _may_follow(self, snapshot: Snapshot) -> bool:
        """Whether a snapshot belongs to the log that counts, as far as the available batches show. Reports doubts."""
        if snapshot.log_digest in self._lost:
            return False
        lineage, runs = SnapshotLineage(snapshot), runs_of(self._waiting)
        beside = [(run, compare_lineages(lineage, run)) for run in runs]
        here = compare_lineages(lineage, self._branches)
        if here.relation is Relation.LOST:
            self._drop(run for run, compared in beside if compared.relation is Relation.SAME)
        against = next((one for one in (here, *(one for _, one in beside)) if one.relation in _AGAINST), None)
        if against is not None:
            self._doubt(snapshot, f"{_AGAINST[against.relation]} {against.position}", is_followed=False)
            return False
        if here.relation is Relation.COUNTS:
            why = f"batches of an earlier term differ from it at position {here.position}"
            self._doubt(snapshot, f"{why}, and are dropped from that position onward", is_followed=True)
        is_shown = any(one.relation is Relation.SAME for _, one in beside)
        if here.relation is Relation.UNKNOWN and not (is_shown and self._position == 0):
            what = (
                f"continues the log up to position {self._position}"
                if self._position
                else "belongs to the authoritative log"
            )
            self._doubt(snapshot, f"it is unknown whether it {what}; check this", is_followed=True)
        return True

    def _drop(self, runs: Iterable[RunLineage]) -> None:
        """Drop batches that continue a snapshot of an abandoned branch."""
        for sealed in (sealed for run in runs for sealed in run.batches):
            position = sealed.batch.position
            self._lost.add(sealed.digest)
            del self._waiting[position][sealed.digest]
            if not self._waiting[position]:
                del self._waiting[position]

    def _doubt(self, snapshot: Snapshot, why: str, *, is_followed: bool) -> None:
        self._target.doubts.append(
            Doubt(
                position=snapshot.position,
                term=snapshot.ledger.term,
                log_digest=snapshot.log_digest,
                is_followed=is_followed,
                why=why,
            )
        )
