"""`weft ledger branches` and `weft ledger choose`: what to do when a log has two branches.

A log forks when a coordinator continued an older copy of it while a layer with the newer part was away. Both branches
have acknowledged writes, so an operator chooses. The others are kept as journals of their own under `branches` in the
data directory, and can be chosen again from there, even after the layers have pruned them.

The chosen log then begins a term that names the first batches of the others. Every later rebuild reads this, and no
longer asks.

What if the command is killed? The log is either the old one or the chosen one, and the command can be repeated.
"""

import contextlib
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from weft.config import CoordinatorSettings
from weft.coordinator.recovery.rebuild import Restored, replay_journal, restore_from_layers
from weft.coordinator.recovery.salvage import copy_journal
from weft.ledger.availability.catalogue import Looked
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import JournalLayer
from weft.ledger.availability.log_assembly import OnProgress, Target
from weft.ledger.availability.log_comparison import Branch, LogComparison, format_branch, name_branch
from weft.ledger.journal import Journal, MemoryJournal, SqliteJournal, open_journal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import UNFINISHED
from weft.model.digest_encoding import Digest
from weft.model.errors import InvalidField
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import SigningKey
from weft.runtime.closing import closing

ASIDE: Final = "branches"
"""The folder in the data directory for branches that were not chosen, each a journal in a folder named by its id."""

BeginTerm = Callable[[AuthenticatedJournal, Target, tuple[Digest, ...]], Awaitable[None]]
"""Begins a term after the last batch, which names abandoned branches."""


class OwnBranch(msgspec.Struct, frozen=True, kw_only=True):
    """The branch in the journal: its end, and the first position at which another one differs."""

    branch_id: str
    first: Position
    last: Position
    at_ms: int

    def __str__(self) -> str:
        return f"{format_branch(self.branch_id, self.first, self.last, self.at_ms)} in the journal"


class LogBranches:
    """The branches of a log, in its journal and in layers, while no coordinator runs."""

    def __init__(
        self,
        settings: CoordinatorSettings,
        snapshots: SnapshotFolder,
        layers: Sequence[Layer],
        key: SigningKey,
        cluster_id: ClusterId,
    ) -> None:
        self._settings, self._snapshots, self._layers, self._key = settings, snapshots, layers, key
        self._cluster_id = cluster_id
        self._folder = settings.data_dir / ASIDE

    async def find(self, looked: Looked) -> tuple[OwnBranch | None, list[Branch]]:
        """The branch in the journal, and the branches that differ from it. Raises `LayerFailed`.

        The first is None if the log has not forked.
        """
        async with self._compare(looked) as (journal, _, branches):
            return await _describe_own(journal, branches), branches

    async def choose(self, wanted: str, begin_term: BeginTerm, report: OnProgress, looked: Looked) -> Restored | None:
        """Make a branch the log, and keep the others aside. Returns None if it is the one in the journal already.

        Raises `InvalidField` when no branch or several have such an id.
        """
        async with self._compare(looked) as (journal, comparison, branches):
            own = await _describe_own(journal, branches)
            names = [*([own.branch_id] if own else []), *(branch.branch_id for branch in branches)]
            fitting = [name for name in names if name.startswith(wanted.strip().lower())]
            if len(fitting) != 1 or not wanted.strip():
                listed = "; ".join(map(str, [*([own] if own else []), *branches])) or "there is only one"
                raise InvalidField(f"specify one branch by its id prefix: {listed}", field="branch")
            chosen = next((branch for branch in branches if branch.branch_id == fitting[0]), None)
            abandoned = await _abandoned(journal, own, chosen, branches)
            for branch in branches:
                if branch is not chosen:
                    await self._keep(comparison, branch)
            if own is not None and chosen is not None:
                await self._keep_own(journal, own)
        restored = None if chosen is None else await self._restore(chosen, report)
        await self._record(abandoned, begin_term, report)
        return restored

    @contextlib.asynccontextmanager
    async def _compare(self, looked: Looked) -> AsyncIterator[tuple[Journal, LogComparison, list[Branch]]]:
        location, directory = self._settings.journal, self._settings.data_dir
        journal = await open_journal(location, directory)
        kept = [self._open_kept(path) for path in sorted(self._folder.glob("*/"))]
        try:
            comparison = LogComparison(
                journal if await journal.tail() else MemoryJournal(), self._key.public, self._cluster_id
            )
            for layer in (*self._layers, *kept):
                await comparison.read(layer, looked=looked)
            yield journal, comparison, await comparison.branches()
        finally:
            for layer in kept:
                await layer.close()
            await journal.close()

    def _open_kept(self, path: Path) -> JournalLayer:
        return JournalLayer(SqliteJournal(path), self._key, f"{ASIDE}/{path.name}")

    async def _keep(self, comparison: LogComparison, branch: Branch) -> None:
        """Copy a branch to a journal of its own. One that was kept before is left as it is."""
        first = branch.batches[0]
        async with self._kept_journal(branch.branch_id, Position(first.position - 1), first.parent) as journal:
            if journal is not None:
                for held in branch.batches:
                    await journal.append(await comparison.fetch(held), Position(held.position - 1))

    async def _keep_own(self, journal: Journal, own: OwnBranch) -> None:
        position = Position(own.first - 1)
        (first,) = await journal.read(position, 1)
        async with self._kept_journal(own.branch_id, position, first.batch.parent) as kept:
            while kept is not None and position < own.last:
                (sealed,) = await journal.read(position, 1)
                await kept.append(sealed, position)
                position = sealed.batch.position

    @contextlib.asynccontextmanager
    async def _kept_journal(self, name: str, after: Position, parent: Digest) -> AsyncIterator[Journal | None]:
        """A new journal for a branch, complete under its name or not there at all; None if it exists."""
        path, unfinished = self._folder / name, self._settings.data_dir / f"{ASIDE}.unfinished"
        if path.exists():
            yield None
            return
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True, mode=0o700)
        async with closing(SqliteJournal(unfinished)) as journal:
            if after > 0:
                await journal.begin(after, parent)
            yield journal
            await journal.checkpoint()
        self._folder.mkdir(mode=0o700, exist_ok=True)
        unfinished.rename(path)

    async def _restore(self, chosen: Branch, report: OnProgress) -> Restored:
        """Rebuild the log with this branch, from the layers, the branches kept aside and the old journal."""
        location, directory = self._settings.journal, self._settings.data_dir
        sources: list[Layer] = [*self._layers, *map(self._open_kept, sorted(self._folder.glob("*/")))]
        copy = directory / f"{UNFINISHED}.old"
        try:
            if not location.is_shared:
                copy_journal(directory, copy, is_repaired=False)
                old = SqliteJournal(copy)
                # A trimmed journal is of no use without the snapshot before it.
                needed = self._snapshots.positions()[-1:] if await old.oldest() != 1 else []
                snapshot = [envelope for position in needed for envelope in self._snapshots.publishable(position)]
                sources.append(JournalLayer(old, self._key, "the old journal", snapshot))
            return await restore_from_layers(
                sources,
                location,
                directory,
                self._snapshots,
                self._key,
                report,
                cluster_id=self._cluster_id,
                chosen={held.position: held.digest for held in chosen.batches},
                forced=True,
            )
        finally:
            for layer in sources:
                if isinstance(layer, JournalLayer):
                    await layer.close()
            shutil.rmtree(copy, ignore_errors=True)

    async def _record(self, abandoned: tuple[Digest, ...], begin_term: BeginTerm, report: OnProgress) -> None:
        settings = self._settings
        async with closing(await open_journal(settings.journal, settings.data_dir)) as opened:
            journal = AuthenticatedJournal(opened, lambda: settings.keyring, is_shared=settings.journal.is_shared)
            await begin_term(journal, await replay_journal(journal, self._snapshots, report), abandoned)


async def _describe_own(journal: Journal, branches: Sequence[Branch]) -> OwnBranch | None:
    """The journal's branch; None if it ends where the others begin, because each of them then continues it."""
    tail = await journal.tail()
    first = min((branch.first for branch in branches), default=Position(tail + 1))
    if not branches or first > tail:
        return None
    (last,) = await journal.read(Position(tail - 1), 1)
    return OwnBranch(branch_id=name_branch(last.digest), first=first, last=tail, at_ms=last.batch.at_ms)


async def _abandoned(
    journal: Journal, own: OwnBranch | None, chosen: Branch | None, branches: Sequence[Branch]
) -> tuple[Digest, ...]:
    """The first batches of the branches that are not chosen, where they differ from the chosen one."""
    others = [branch for branch in branches if branch is not chosen]
    if chosen is None:
        return tuple(dict.fromkeys(branch.batches[0].digest for branch in others))
    on_way = {held.digest for held in chosen.batches}
    found = [next(held.digest for held in branch.batches if held.digest not in on_way) for branch in others]
    if own is not None and chosen.first <= own.last:
        (first,) = await journal.read(Position(chosen.first - 1), 1)
        found.append(first.digest)
    return tuple(dict.fromkeys(found))
