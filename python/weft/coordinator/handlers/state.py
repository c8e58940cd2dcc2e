"""GET /state and POST /state/rebuild: show the state's digest, and check it by rebuilding the state from the log.

A rebuild makes a second state and leaves the live one unchanged. It shows that the journal or the layers hold enough to
rebuild from. To replace a lost or damaged disk, run `weft ledger rebuild` while no coordinator runs, because a
coordinator without its journal must not answer requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from weft.api.server import Call
from weft.api.state import RebuildReport, SnapshotTaken, StateInfo
from weft.coordinator.writer.snapshots import Snapshots
from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.layer import Layer, without_archive
from weft.ledger.availability.layers_from_settings import choose_layers
from weft.ledger.availability.log_assembly import (
    OnProgress,
    Progress,
    Target,
    rebuild_from_journal,
    rebuild_from_layers,
)
from weft.ledger.availability.log_comparison import Branch, LogComparison
from weft.ledger.availability.primary_repair import Lacking
from weft.ledger.core.snapshot import capture
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal import Journal
from weft.model.availability import Role
from weft.model.errors import JournalDamaged, LogForked, Unavailable
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import SigningKey
from weft.runtime.interfaces import Clock

JOURNAL: Final = "journal"
_BLOBS_SHOWN_MAX: Final = 3


@dataclass
class StateHandlers:
    """Handles requests for the state as a whole."""

    _writer: Writer
    _journal: Journal
    _snapshots: Snapshots
    _clock: Clock
    _publisher: SigningKey
    layers: Mapping[Role, Layer]
    _mend: Callable[[Position], Awaitable[Lacking]] | None = None
    """A rebuild reads from the journal or from `layers`. `_mend` puts again what the primary lacks."""

    def __post_init__(self) -> None:
        self._busy = False

    async def show_state(self, _: Call) -> StateInfo:
        """GET /state."""
        held = capture(self._writer.state)
        ledger = held.ledger
        assert ledger is not None, "a coordinator that serves has opened its log"
        return StateInfo(
            cluster_id=ledger.cluster_id.hex(),
            position=held.marks.position,
            log_digest=held.marks.log_digest.hex(),
            state_digest=(await asyncio.to_thread(state_digest, held)).hex(),
            events=held.marks.sequence,
            term=ledger.term,
            writer=ledger.address or ledger.writer,
            writes=self._writer.is_leader,
            oldest=await self._journal.oldest(),
            snapshot=self._snapshots.newest,
            counts={
                "nodes": len(held.nodes),
                "endpoints": len(held.endpoints),
                "regions": len(held.regions),
                "attachments": len(held.attachments),
                "objects": len(held.objects),
            },
        )

    async def take_snapshot(self, _: Call) -> SnapshotTaken:
        """POST /state/snapshot."""
        position = await self._snapshots.take()
        return SnapshotTaken(position=position, available=self._snapshots.published >= position)

    async def rebuild_state(self, call: Call) -> RebuildReport:
        """POST /state/rebuild."""
        source: str = call.body.source
        layers = None if source == JOURNAL else choose_layers(self.layers, source)
        if self._busy:
            raise Unavailable("a rebuild is already running; try again when it finishes", reason="busy")
        self._busy = True
        try:
            return await self._rebuild(source, layers)
        finally:
            self._busy = False

    async def _rebuild(self, source: str, layers: Sequence[Layer] | None) -> RebuildReport:
        living, began_ms, target = capture(self._writer.state), self._clock.monotonic_ms(), Target()
        assert living.ledger is not None, "a coordinator that serves has opened its log"
        end, last = living.marks.position, Progress(source=source, position=living.marks.position, events=0)

        def report(progress: Progress) -> None:
            nonlocal last
            last = progress

        mended: list[str] = []
        branches: list[Branch] = []
        if layers is None:
            base = await self._snapshots.oldest_good()
            await rebuild_from_journal(self._journal, target, report, until=end, base=base)
        else:
            if self._mend is not None and self.layers.get(Role.PRIMARY) in layers:
                mended = _format_lacking(await self._mend(end))
            direct = [without_archive(layer) for layer in layers]
            branches = await self._rebuild_own_branch(direct, target, report, living.ledger.cluster_id, end)
        marks = target.state.marks
        digest = await asyncio.to_thread(state_digest, target.state)
        return RebuildReport(
            source=source,
            position=marks.position,
            log_digest=marks.log_digest.hex(),
            state_digest=digest.hex(),
            events=marks.sequence,
            began_at=target.began_at,
            behind=end - marks.position,
            blobs=last.blobs,
            passed_over=last.passed_over,
            took_ms=self._clock.monotonic_ms() - began_ms,
            same=await self._is_same(target.state, living),
            doubts=[*map(str, target.doubts), *(f"the log has another {branch}" for branch in branches)],
            mended=mended,
        )

    async def _rebuild_own_branch(
        self, layers: Sequence[Layer], target: Target, report: OnProgress, cluster_id: ClusterId, end: Position
    ) -> list[Branch]:
        """Rebuild from layers. If they hold other branches too, follow the journal's, and return the others."""
        keys = (self._publisher.public,)
        try:
            await rebuild_from_layers(layers, keys, target, report, cluster_id=cluster_id, until=end)
        except LogForked:
            comparison = LogComparison(self._journal, self._publisher.public, cluster_id)
            for layer in layers:
                await comparison.read(layer)
            branches = await comparison.branches()
            first = min((branch.first for branch in branches), default=end)
            last = min(end, max((branch.last for branch in branches), default=end) + 1)
            own = await self._journal.read(Position(first - 1), last - first + 1)
            chosen = {sealed.batch.position: sealed.digest for sealed in own}
            await target.forget()
            await rebuild_from_layers(layers, keys, target, report, cluster_id=cluster_id, until=end, chosen=chosen)
            return branches
        return []

    async def _is_same(self, rebuilt: State, living: State) -> bool:
        """Whether both states are from one log. A rebuilt one that ends earlier is compared with the next batch."""
        position = rebuilt.marks.position
        if position == living.marks.position:
            digests = await asyncio.to_thread(lambda: (state_digest(rebuilt), state_digest(living)))
            return rebuilt.marks.log_digest == living.marks.log_digest and digests[0] == digests[1]
        following = await self._journal.read(position, 1)
        if not following:
            raise JournalDamaged(f"the journal has no batch after position {position}", position=position + 1)
        return following[0].batch.parent == rebuilt.marks.log_digest


def _format_lacking(lacking: Lacking) -> list[str]:
    """What the primary lacked, as sentences; at most a few commitments are named."""
    lines = []
    if lacking.positions:
        lines.append(f"batches at positions {format_ranges(lacking.positions)} were missing or damaged")
    if lacking.blobs:
        shown = ", ".join(lacking.blobs[:_BLOBS_SHOWN_MAX])
        lines.append(f"{len(lacking.blobs)} other blobs were missing or damaged: {shown}")
    if lacking.failures:
        lines.append(f"{len(lacking.failures)} could not be put again: {lacking.failures[0]}")
    return lines


def format_ranges(numbers: Sequence[int]) -> str:
    """Ascending numbers, with runs in short: `3, 5 to 9`."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][-1] + 1:
            runs[-1][1:] = [number]
        else:
            runs.append([number])
    return ", ".join(" to ".join(map(str, run)) for run in runs)
