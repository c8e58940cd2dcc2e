"""A snapshot: the whole state at a position of the log, as a value.

`capture` copies each table's keys, not its rows, so it is fast enough to run between two merges. `describe` and
`restore` may take longer, since rows are immutable. A restored state is equal, byte for byte, to one made by replaying
the log, and its digest is checked before it is used.

A snapshot includes the answers of named requests, because a caller may repeat a request that was answered before it.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from weft.ledger.core.memory_use import sum_uses
from weft.ledger.core.receipt import marks_of
from weft.ledger.core.state import Ledger, Marks, Rows, State, TermBegin, TermGenerations, state_digest
from weft.model.access import MachineRecord
from weft.model.array_attributes import attributes_footprint
from weft.model.attachment import Attachment
from weft.model.cache import CacheName, CacheRecord
from weft.model.cluster import Cluster
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import Digest, canonical_bytes
from weft.model.endpoint import Endpoint
from weft.model.errors import SnapshotDamaged
from weft.model.events import Event
from weft.model.ids import AttachmentId, Generation, NodeId, Position, RegionId
from weft.model.node import Node
from weft.model.object import ObjectHash, StoredObject
from weft.model.object_name import NamedObject, ObjectName
from weft.model.range import Range, RangeId
from weft.model.receipt import Claim, Committee, SignedRun
from weft.model.region import Region
from weft.model.scheduling import SchedulerConfig

FORMAT: Final = 1


class Answered(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The remembered answer of a named request."""

    cause: str
    position: Position
    events: tuple[Event, ...]


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The state at a position. Rows are sorted by key, so equal states give equal snapshots.

    `terms` says where the last terms began, which identifies the log that the snapshot belongs to. Snapshots of earlier
    versions lack `terms`, `generations`, committees, receipts, `names`, `caches`, `machines`, ranges and `quotas`,
    and earlier versions ignore these fields, so the format number is the same.
    """

    format: int = FORMAT
    position: Position
    log_digest: Digest
    state_digest: Digest
    sequence: int
    endpoints_generation: Generation
    ledger: Ledger
    cluster: Cluster | None
    scheduler: SchedulerConfig | None
    nodes: tuple[tuple[NodeId, Node], ...]
    endpoints: tuple[tuple[NodeId, Endpoint], ...]
    regions: tuple[tuple[RegionId, Region], ...]
    attachments: tuple[tuple[AttachmentId, Attachment], ...]
    objects: tuple[tuple[ObjectHash, StoredObject], ...]
    holdings: tuple[tuple[NodeId, tuple[RegionId, ...]], ...]
    publishers: tuple[tuple[str, int], ...]
    answered: tuple[Answered, ...] = ()
    terms: tuple[TermBegin, ...] = ()
    generations: TermGenerations = TermGenerations()
    committees: tuple[tuple[int, Committee], ...] = ()
    claims: tuple[tuple[int, Claim], ...] = ()
    runs: tuple[tuple[int, SignedRun], ...] = ()
    names: tuple[tuple[ObjectName, NamedObject], ...] = ()
    caches: tuple[tuple[CacheName, CacheRecord], ...] = ()
    machines: tuple[tuple[NodeId, MachineRecord], ...] = ()
    ranges: tuple[tuple[RangeId, Range], ...] = ()
    range_serial: int = 0
    key_serial: int | None = None
    quotas: tuple[tuple[str, int], ...] = ()


_decoder: Final = msgspec.msgpack.Decoder(Snapshot)


def capture(state: State) -> State:
    """A copy of the state that later merges do not change."""
    held = State()
    held.ledger, held.cluster, held.scheduler, held.marks = state.ledger, state.cluster, state.scheduler, state.marks
    held.terms, held.generations, held.key_serial = state.terms, state.generations, state.key_serial
    _copy(state.nodes, held.nodes)
    _copy(state.endpoints, held.endpoints)
    _copy(state.regions, held.regions)
    _copy(state.region_ids, held.region_ids)
    _copy(state.attachments, held.attachments)
    _copy(state.objects, held.objects)
    _copy(state.names, held.names)
    _copy(state.caches, held.caches)
    _copy(state.machines, held.machines)
    _copy(state.ranges, held.ranges)
    held.range_serial, held.attributes_footprint = state.range_serial, state.attributes_footprint
    _copy(state.quotas, held.quotas)
    _copy(state.memory_uses, held.memory_uses)
    _copy(state.name_counts, held.name_counts)
    _copy(state.holdings, held.holdings)
    _copy(state.publishers, held.publishers)
    _copy(state.committees, held.committees)
    _copy(state.claims, held.claims)
    _copy(state.runs, held.runs)
    return held


def describe(held: State, answered: Iterable[Answered] = ()) -> Snapshot:
    """Make a snapshot from a captured state, which contains at least the first batch."""
    assert held.ledger is not None, "a log that was opened has a ledger"
    return Snapshot(
        position=held.marks.position,
        log_digest=held.marks.log_digest,
        state_digest=state_digest(held),
        sequence=held.marks.sequence,
        endpoints_generation=held.marks.endpoints_generation,
        ledger=held.ledger,
        cluster=held.cluster,
        scheduler=held.scheduler,
        nodes=tuple(sorted(held.nodes.items())),
        endpoints=tuple(sorted(held.endpoints.items())),
        regions=tuple(sorted(held.regions.items())),
        attachments=tuple(sorted(held.attachments.items())),
        objects=tuple(sorted(held.objects.items())),
        holdings=tuple(sorted(held.holdings.items())),
        publishers=tuple(sorted(held.publishers.items())),
        answered=tuple(answered),
        terms=held.terms,
        generations=held.generations,
        key_serial=held.key_serial,
        committees=tuple(sorted(held.committees.items())),
        claims=tuple(sorted(held.claims.items())),
        runs=tuple(sorted(held.runs.items())),
        names=tuple(sorted(held.names.items())),
        caches=tuple(sorted(held.caches.items())),
        machines=tuple(sorted(held.machines.items())),
        ranges=tuple(sorted(held.ranges.items())),
        range_serial=held.range_serial,
        quotas=tuple(sorted(held.quotas.items())),
    )


def restore(snapshot: Snapshot) -> State:
    """The state in a snapshot. Raises `SnapshotDamaged` if its digest does not match."""
    state = State()
    state.ledger, state.cluster, state.scheduler = snapshot.ledger, snapshot.cluster, snapshot.scheduler
    state.terms, state.generations, state.key_serial = snapshot.terms, snapshot.generations, snapshot.key_serial
    state.marks = Marks(snapshot.position, snapshot.log_digest, snapshot.sequence, snapshot.endpoints_generation)
    state.nodes.rows.update(snapshot.nodes)
    state.endpoints.rows.update(snapshot.endpoints)
    state.regions.rows.update(snapshot.regions)
    state.region_ids.rows.update((region.name, region_id) for region_id, region in snapshot.regions)
    state.region_ids.rows.update((region.alias, region_id) for region_id, region in snapshot.regions if region.alias)
    state.attributes_footprint = sum(attributes_footprint(region.attributes) for _, region in snapshot.regions)
    state.memory_uses.rows.update(sum_uses(state.regions.values()))
    state.quotas.rows.update(snapshot.quotas)
    state.attachments.rows.update(snapshot.attachments)
    state.objects.rows.update(snapshot.objects)
    state.caches.rows.update(snapshot.caches)
    state.machines.rows.update(snapshot.machines)
    state.ranges.rows.update(snapshot.ranges)
    state.range_serial = snapshot.range_serial
    state.names.rows.update(snapshot.names)
    state.name_counts.rows.update(Counter(named.object_hash for _, named in snapshot.names))
    state.holdings.rows.update(snapshot.holdings)
    state.publishers.rows.update(snapshot.publishers)
    state.committees.rows.update(snapshot.committees)
    state.claims.rows.update(snapshot.claims)
    state.claim_numbers.rows.update((claim.workload_id, number) for number, claim in snapshot.claims)
    state.runs.rows.update(snapshot.runs)
    state.receipt_marks = marks_of(state)
    if state_digest(state) != snapshot.state_digest:
        raise SnapshotDamaged(
            f"the snapshot at position {snapshot.position} does not match its digest",
            position=snapshot.position,
        )
    return state


def snapshot_bytes(snapshot: Snapshot) -> bytes:
    """A snapshot's canonical bytes."""
    return canonical_bytes(snapshot)


def parse_snapshot(body: bytes, position: Position) -> Snapshot:
    """Decode a snapshot. Raises `SnapshotDamaged` if it cannot be read, or has another format or position."""
    try:
        snapshot = _decoder.decode(body)
    except UNDECODABLE as error:
        raise SnapshotDamaged(
            f"the snapshot at position {position} cannot be read; it was probably written by a newer version of Weft",
            position=position,
        ) from error
    if snapshot.format != FORMAT or snapshot.position != position:
        raise SnapshotDamaged(
            f"the snapshot at position {position} declares format {snapshot.format} at {snapshot.position}; this "
            f"version reads format {FORMAT}",
            position=position,
        )
    return snapshot


def _copy[Key, Row](source: Rows[Key, Row], target: Rows[Key, Row]) -> None:
    target.rows.update(source.rows)
