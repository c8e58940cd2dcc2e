"""The rows of the overview: nodes, regions and log lines, each made again only if what it shows has changed."""

import re
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from heapq import nlargest
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from weft.api.heartbeat import REGION_BYTES, Lending
from weft.api.overview import BusyNode, FailedJob, JobOverview, LogLine, NodeLoad, NodeOverview, RegionOverview
from weft.coordinator.handlers.regions import silent_lenders
from weft.coordinator.health.regions import Judge, Sight, Verdict, rank
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats, LastHeartbeat
from weft.ledger.core.state import Draft, State
from weft.model.batch import Batch
from weft.model.endpoint import Endpoint
from weft.model.events import (
    AttachmentClosed,
    AttachmentOpened,
    ClusterDestroyed,
    Event,
    LendingChanged,
    RegionPlanned,
    RegionPublished,
    RegionRemoved,
)
from weft.model.ids import AttachmentId, NodeId, RegionId
from weft.model.node import Node, NodeStats, NodeStatus
from weft.model.object import ObjectHash, is_content_hash
from weft.model.region import Region, RegionState
from weft.runtime.interfaces import Clock

OVERVIEW_ROWS_MAX: Final = 1_000
"""Nodes, and regions, in the overview. More would be neither read nor cheap to send."""
OVERVIEW_BUSY_MAX: Final = 50
"""Nodes whose traffic the overview shows. These change every second, so they are sent every second."""
OVERVIEW_LOG_MAX: Final = 50
"""Events of the log in the overview."""

_CAPITAL: Final = re.compile(r"(?<!^)(?=[A-Z])")
_ABOUT: Final = ("name", "node_id", "object_hash", "writer")
"""The fields of events that say what an event is about, the best first."""
_ABOUT_LENGTH_MAX: Final = 64
_HASH_DIGITS: Final = 16
"""Enough to tell a million objects apart."""
_MEMORY_STEP_MB: Final = 64
_HOLDERS_MAX: Final = 3
"""Programs named for each region."""


def describe_nodes(
    state: State,
    silent: Collection[NodeId],
    lost: Collection[NodeId],
    unheard: Collection[NodeId],
    troubles: Mapping[NodeId, str],
    lending: Mapping[NodeId, Lending],
) -> list[NodeOverview]:
    """The nodes in order of name, those in trouble first."""
    rows = [
        _with_lending(
            _describe_node(
                node,
                state.endpoints.get(node.node_id),
                _status(node, silent, lost, unheard),
                troubles.get(node.node_id, ""),
            ),
            lending.get(node.node_id),
        )
        for node in state.nodes.values()
    ]
    rows.sort(key=lambda row: (row.status == "online" and not row.trouble, row.id))
    return rows[:OVERVIEW_ROWS_MAX]


def _status(node: Node, silent: Collection[NodeId], lost: Collection[NodeId], unheard: Collection[NodeId]) -> str:
    if node.node_id in lost:
        return "offline"
    if node.status is not NodeStatus.ONLINE:
        return node.status.value
    if node.node_id in silent:
        return "suspect"
    return "unknown" if node.node_id in unheard else "online"


def _describe_node(node: Node, endpoint: Endpoint | None, status: str, trouble: str) -> NodeOverview:
    return NodeOverview(
        id=node.node_id,
        status=status,  # type: ignore[arg-type]  # A node's stored status is one of these words.
        address=endpoint.tcp.address
        if endpoint is not None and endpoint.tcp is not None
        else node.machine.ip_address
        if node.machine is not None
        else "",
        lent_bytes=node.lend_bytes,
        held_bytes=node.reserved_bytes,
        trouble=trouble,
    )


def _with_lending(row: NodeOverview, lending: Lending | None) -> NodeOverview:
    if lending is None:
        return row
    return msgspec.structs.replace(
        row,
        given_back_bytes=lending.given_back_bytes,
        lend_bytes_max=lending.lend_bytes_max,
        lends_since_ms=lending.lends_since_ms,
        spilled_bytes=lending.spilled_bytes,
        on_battery=lending.on_battery,
    )


def describe_lending(state: State, heard: Mapping[NodeId, LastHeartbeat]) -> dict[NodeId, Lending]:
    """What nodes say about their offers, without those that simply lend all that they may."""
    return {
        node_id: lending
        for node_id, beat in heard.items()
        if (lending := beat.lending).given_back_bytes
        or lending.spilled_bytes
        or lending.on_battery
        or ((node := state.nodes.get(node_id)) is not None and node.lend_bytes < lending.lend_bytes_max)
    }


def describe_busy(
    heard: Mapping[NodeId, LastHeartbeat], silent: Collection[NodeId]
) -> tuple[list[BusyNode], float, float]:
    """The nodes with the most traffic, and the transfers and bytes a second of all nodes together.

    This runs every second over every node, so it makes rows only for those that are shown.
    """
    busy: list[tuple[float, float, NodeId]] = []
    for node_id, (_, now, at_ms, earlier, _) in heard.items():
        # A node at rest reports the same counters again, so most nodes end here.
        if earlier is None or now == earlier.counters or at_ms <= earlier.at_ms or node_id in silent:
            continue
        before, per_s = earlier.counters.get, 1_000 / (at_ms - earlier.at_ms)
        count = now.get("reads", 0) + now.get("writes", 0) - before("reads", 0) - before("writes", 0)
        size = now.get("read_bytes", 0) + now.get("write_bytes", 0) - before("read_bytes", 0) - before("write_bytes", 0)
        if count > 0:
            busy.append((size * per_s, count * per_s, node_id))
    shown = [
        BusyNode(id=node_id, transfers_per_s=round(count, 1), bytes_per_s=round(size))
        for size, count, node_id in nlargest(OVERVIEW_BUSY_MAX, busy)
    ]
    return shown, sum(count for _, count, _ in busy), sum(size for size, _, _ in busy)


def region_traffic(heard: Mapping[NodeId, LastHeartbeat], silent: Collection[NodeId]) -> Mapping[str, int]:
    """The bytes a second that lenders serve of each region that is in use, by its id."""
    rates = Counter[str]()
    for node_id, (_, now, at_ms, earlier, _) in heard.items():
        if earlier is None or now == earlier.counters or at_ms <= earlier.at_ms or node_id in silent:
            continue
        for name, count in now.items():
            if name.startswith(REGION_BYTES) and (grown := count - earlier.counters.get(name, count)) > 0:
                rates[name.removeprefix(REGION_BYTES)] += grown * 1_000 // (at_ms - earlier.at_ms)
    return rates


def describe_loads(state: State, stats: Mapping[NodeId, NodeStats]) -> list[NodeLoad]:
    """The load of each machine that runs and reports it, rounded, so that a machine at rest causes no traffic."""
    return [
        NodeLoad(
            id=node_id,
            cpu=round((1 - load.cpu_free) * 20) / 20,
            memory_free_bytes=int(load.ram_free_mb) // _MEMORY_STEP_MB * _MEMORY_STEP_MB << 20,
            disk=round(load.io_pressure * 20) / 20,
        )
        for node_id, load in islice(stats.items(), OVERVIEW_ROWS_MAX)
        if (node := state.nodes.get(node_id)) is not None and node.status is not NodeStatus.OFFLINE
    ]


def describe_jobs(state: State, faults: Faults) -> list[JobOverview]:
    """The programs under `weft run`, the most stalled first."""
    rows = [
        JobOverview(**msgspec.structs.asdict(job), holder=attachment.holder)
        for attachment_id, job in faults.jobs
        if (attachment := state.attachments.get(attachment_id)) is not None
    ]
    on_lenders = {row.name for row in rows}
    rows += [row for row in faults.disk_jobs.rows if row.name not in on_lenders]
    rows.sort(key=lambda row: (-row.stalled, row.name))
    return rows[:OVERVIEW_ROWS_MAX]


def describe_failed_jobs(faults: Faults, beats: Heartbeats) -> list[FailedJob]:
    """The jobs that failed lately, newest first. One that still reports is not among them."""
    running = {job.name for _, job in faults.jobs} | {row.name for row in faults.disk_jobs.rows}
    return [job for job in faults.ended_jobs.failed(beats.silent(), beats.silence_ms) if job.name not in running]


class RegionRows:
    """The regions, with what their programs report."""

    def __init__(self, faults: Faults, judge: Judge) -> None:
        self._faults, self._judge = faults, judge
        self._rows: dict[RegionId, tuple[Region, Verdict, RegionOverview]] = {}

    def describe(self, state: State, traffic: Mapping[str, int]) -> list[RegionOverview]:
        """The regions: those in trouble first, then the busiest, then by name."""
        rates, reports = self._faults.rates, self._faults.reports
        sight = self._judge.sight()
        rows: list[RegionOverview] = []
        kept: dict[RegionId, tuple[Region, Verdict, RegionOverview]] = {}
        for region in state.regions.values():
            known, verdict = self._rows.get(region.region_id), self._judge.verdict(region, sight)
            # A region is replaced when it changes, and its verdict also when the sight does.
            if known is None or known[0] is not region or known[1] is not verdict:
                known = region, verdict, _describe_region(state, region, verdict, sight)
            kept[region.region_id], row = known, known[2]
            if region.attachment_ids:
                seen = [reports[key] for key in region.attachment_ids if key in reports]
                uses = [report.compressed for report in seen if report.compressed is not msgspec.UNSET]
                row = msgspec.structs.replace(
                    row,
                    faults_per_s=round(sum(rates.get(key, 0.0) for key in region.attachment_ids), 1),
                    local_bytes=sum(report.resident_bytes for report in seen),
                    compressed_bytes=sum(use.size_bytes for use in uses),
                    compressed_memory_bytes=sum(use.memory_bytes for use in uses),
                    away_bytes=sum(use.away_bytes for use in uses),
                )
            if region.region_id in traffic:
                row = msgspec.structs.replace(row, bytes_per_s=traffic[region.region_id])
            rows.append(row)
        self._rows = kept
        rows.sort(
            key=lambda row: (
                rank(row.condition),
                -row.faults_per_s,
                -row.bytes_per_s,
                row.alias or row.name,
            )
        )
        return rows[:OVERVIEW_ROWS_MAX]


def describe_holders(state: State, attachment_ids: Sequence[AttachmentId]) -> list[str]:
    """The first programs that have these attachments, each once."""
    opened = (state.attachments.get(key) for key in attachment_ids)
    holders = list(dict.fromkeys(f"{one.mode.value} by {one.holder}" for one in opened if one is not None))
    more = len(holders) - _HOLDERS_MAX
    return holders[:_HOLDERS_MAX] + ([f"and {more} more"] if more > 0 else [])


def _describe_region(state: State, region: Region, verdict: Verdict, sight: Sight) -> RegionOverview:
    silent = silent_lenders(region, sight.down)
    return RegionOverview(
        name=region.name,
        array=None if region.array is None else str(region.array),
        alias=region.alias,
        state=RegionState(region.state).value,
        sealed=region.sealed,
        size_bytes=region.size_bytes,
        lenders=len({replica.node_id for replica in region.layout.lenders()}),
        replicas=region.replicas_wanted,
        extents_lost=len(region.lost_extents),
        extents_copied=len(region.copies),
        error=region.error,
        holders=describe_holders(state, region.attachment_ids),
        faults_per_s=0.0,
        local_bytes=0,
        silent=list(silent),
        unreachable=verdict.condition == "unreachable" if silent else None,
        is_degraded=verdict.condition == "degraded",
        condition=verdict.condition,
        reason=verdict.reason,
    )


class _Seen(NamedTuple):
    """An event, and the region that it is about, whose name outlives it here."""

    position: int
    at_ms: int
    event: Event
    region: "_RegionName | None"


@dataclass
class _RegionName:
    """A shared value gets its name only when it is published, which renames the lines about it."""

    name: str


class NewestEvents:
    """The newest events of the log. Offers follow the machines' free memory, so their changes would drown the rest."""

    def __init__(self, clock: Clock, state: State) -> None:
        self._clock = clock
        self._newest: deque[_Seen] = deque(maxlen=OVERVIEW_LOG_MAX)
        self._names: dict[str, _RegionName] = {}
        """By the id of a region, or of one of its attachments."""
        for region in state.regions.values():
            name = _RegionName(region.alias or region.name)
            self._names.update(dict.fromkeys((region.region_id, *region.attachment_ids), name))

    def begin(self, batches: Iterable[Batch]) -> None:
        """Start with the last batches of the journal. Events that were merged while these were read stay."""
        names = dict(self._names)
        read = [
            _see(names, batch.position, batch.at_ms, entry.event)
            for batch in batches
            for entry in batch.entries
            if not isinstance(entry.event, LendingChanged)
        ]
        last = read[-1].position if read else 0
        self._newest = deque([*read, *(one for one in self._newest if one.position > last)], maxlen=OVERVIEW_LOG_MAX)

    def on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Keep the events of a batch. They become words only while the overview is watched."""
        at_ms = self._clock.now_ms()
        for event in events:
            if isinstance(event, ClusterDestroyed):
                self._names.clear()
            if not isinstance(event, LendingChanged):
                self._newest.append(_see(self._names, draft.position, at_ms, event))

    def describe(self) -> list[LogLine]:
        """A line for each, oldest first."""
        return [
            LogLine(position=position, at_ms=at_ms, kind=_kind(event), about=region.name if region else _about(event))
            for position, at_ms, event, region in self._newest
        ]


def _see(names: dict[str, _RegionName], position: int, at_ms: int, event: Event) -> _Seen:
    """Find the region of an event, and update `names` for the next one."""
    key: str = getattr(event, "region_id", "") or getattr(event, "attachment_id", "")
    if isinstance(event, RegionPlanned):
        names.setdefault(key, _RegionName(event.name))
    region = names.pop(key, None) if isinstance(event, RegionRemoved | AttachmentClosed) else names.get(key)
    if region is not None and isinstance(event, RegionPublished):
        region.name = event.alias
    elif region is not None and isinstance(event, AttachmentOpened):
        names[event.attachment_id] = region
    return _Seen(position, at_ms, event, region)


def _about(event: Event) -> str:
    """The name of what an event is about, other than a region."""
    subject: Any = getattr(event, "node", event)
    name = next((str(value) for field in _ABOUT if (value := getattr(subject, field, None))), "")
    return name[:_HASH_DIGITS] if is_content_hash(ObjectHash(name)) else name[:_ABOUT_LENGTH_MAX]


def _kind(event: Event) -> str:
    """`NodeRegistered` in words: "node registered"."""
    return _CAPITAL.sub(" ", type(event).__name__).lower()
