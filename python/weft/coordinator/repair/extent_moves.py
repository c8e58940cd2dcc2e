"""Chooses the extents that should move to another node: nearer to their readers, or away from a fuller one."""

from collections.abc import Mapping, Set
from typing import Final

from weft.coordinator.liveness.attachment_reports import Faults
from weft.ledger.core.extent_rebalancing import Move, even_out, make_room, may_rebalance, move_away, move_nearer
from weft.ledger.core.region import can_lend
from weft.ledger.core.relieved_machines import RelievedNodes, relieved_nodes
from weft.ledger.core.state import State
from weft.model.ids import NodeId, RegionId
from weft.runtime.interfaces import Clock

EXTENT_MOVES_MAX: Final = 4
"""Extents that move at once to be nearer or to make room: few, so that most of the network stays free for programs."""

ExtentKey = tuple[RegionId, int]

_EVERY_MS: Final = 5_000
"""As often as programs report what they read."""
_MS_MAX: Final = 120_000
"""A move is given up if its copy has not begun by then, so that another can begin: only a few may be under way at once.

A complete copy may wait as long for a program to flush before it takes the source's place. Meanwhile the program sends
its changes to both.
"""
_REST_MS: Final = 3_600_000
"""An extent whose move was given up stays where it is for so long. Its program may seldom flush."""


class Moves:
    """The moves that are under way. `ledger.core.extent_replica_plan` makes the copies and drops the old replicas."""

    def __init__(self, faults: Faults, clock: Clock, *, enabled: bool) -> None:
        self._faults = faults
        self._clock = clock
        self._enabled = enabled
        self._wanted: dict[ExtentKey, tuple[Move, int]] = {}
        self._resting: dict[ExtentKey, int] = {}
        self._next_at_ms = 0
        self.relieved: RelievedNodes = {}
        """The nodes that regions must not move to, as of the last plan."""

    @property
    def wanted(self) -> Mapping[ExtentKey, Move]:
        """The moves, by region and extent."""
        return {extent_key: move for extent_key, (move, _) in self._wanted.items()}

    def end(self, extent_key: ExtentKey) -> None:
        """Forget a move: its source was given up, or its target failed."""
        self._wanted.pop(extent_key, None)

    def plan(self, state: State, silent: frozenset[NodeId], paused: Set[ExtentKey]) -> list[RegionId]:
        """Choose new moves every few seconds; returns their regions. Extents in `paused` stay where they are."""
        now_ms = self._clock.monotonic_ms()
        if not self._enabled or now_ms < self._next_at_ms:
            return []
        self._next_at_ms = now_ms + _EVERY_MS
        self.relieved = self._relieved(state)
        self._give_up_failed(state, silent, now_ms)
        under_way = sum(not _has_arrived(state, move) for move, _ in self._wanted.values())
        chosen = []
        for move in self._missing(state, silent, paused):
            extent_key = (move.region_id, move.index)
            if extent_key not in self._wanted and under_way < EXTENT_MOVES_MAX:
                self._wanted[extent_key] = (move, now_ms + _MS_MAX)
                under_way += 1
                chosen.append(move.region_id)
        return chosen

    def _give_up_failed(self, state: State, silent: frozenset[NodeId], now_ms: int) -> None:
        """Forget pointless moves, and have the extents rest whose moves take too long.

        A move lasts as long as its content is copied.
        """
        self._resting = {extent_key: until_ms for extent_key, until_ms in self._resting.items() if until_ms > now_ms}
        for extent_key, (move, until_ms) in list(self._wanted.items()):
            if _is_pointless(state, silent, move):
                del self._wanted[extent_key]
            elif _is_filling(state, move):
                self._wanted[extent_key] = (move, now_ms + _MS_MAX)
            elif until_ms <= now_ms:
                del self._wanted[extent_key]
                self._resting[extent_key] = now_ms + _REST_MS

    def is_idle(self, state: State, silent: frozenset[NodeId]) -> bool:
        """Whether no extent should move, also in the eyes of a coordinator that starts anew."""
        return not self._enabled or not any(self._planned(state, silent, frozenset()))

    def _missing(self, state: State, silent: frozenset[NodeId], paused: Set[ExtentKey]) -> list[Move]:
        """The moves that have not begun."""
        staying = self._wanted.keys() | self._resting.keys() | paused
        # A full node stays full until the first of its moves ends, and an empty one empty.
        busy = {node_id for move, _ in self._wanted.values() for node_id in (move.source, move.target)}
        relief, *nearer = self._planned(state, silent, staying)
        if relief is not None and busy & {relief.source, relief.target}:
            relief = None
        return [move for move in (relief, *nearer) if move is not None]

    def _planned(self, state: State, silent: frozenset[NodeId], staying: Set[ExtentKey]) -> list[Move | None]:
        """A move that relieves the fullest node, then one for each region that is read over the network or beside."""
        attachments = (state.attachments.get(attachment_id) for attachment_id in self._faults.reading)
        region_ids = dict.fromkeys(attachment.region_id for attachment in attachments if attachment is not None)
        relieved = self._relieved(state)
        moves = []
        for region_id in region_ids | dict.fromkeys(relieved):
            region, beside = state.regions.get(region_id), relieved.get(region_id, frozenset[NodeId]())
            if region is not None and may_rebalance(state, region):
                away = move_away(state, region, beside, silent, staying) if beside else None
                moves.append(away or move_nearer(state, region, self._faults.heat(region), silent, staying, beside))
        relief = make_room(state, silent, staying, relieved) or even_out(
            state, silent, staying, region_ids.keys(), relieved
        )
        return [relief, *moves]

    def _relieved(self, state: State) -> RelievedNodes:
        return relieved_nodes(state, {key: report.budget_bytes for key, report in self._faults.reports.items()})


def _is_filling(state: State, move: Move) -> bool:
    """Whether the target is fetching the extent's content."""
    region = state.regions.get(move.region_id)
    copies = () if region is None else region.copies
    return any(copy.is_filling and (copy.index, copy.replica.node_id) == (move.index, move.target) for copy in copies)


def _has_arrived(state: State, move: Move) -> bool:
    """Whether the target has the extent's content."""
    return move.target in _holders(state, move)


def _is_pointless(state: State, silent: frozenset[NodeId], move: Move) -> bool:
    """Whether the target has ended, or got a replica for another reason, so that the source's is needed too.

    A node that was just killed looks empty, since programs have given up what it held. So it may be chosen as a target
    before it counts as silent, and until the move is forgotten its extent gets no copy anywhere.
    """
    region, holders = state.regions.get(move.region_id), _holders(state, move)
    if region is None or move.target in holders:
        return region is None or len(holders) <= region.replicas_wanted
    target = state.nodes.get(move.target)
    return target is None or not can_lend(target, silent)


def _holders(state: State, move: Move) -> list[NodeId]:
    """The nodes that have the extent's content."""
    region = state.regions.get(move.region_id)
    extents = () if region is None else region.layout.extents()
    return [replica.node_id for extent in extents if extent.index == move.index for replica in extent.replicas]
