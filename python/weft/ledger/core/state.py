"""The state: one table per kind of thing. A draft is an overlay of changed rows on it.

Readers see a `State`, which has only merged batches. The writer decides commands against a `Draft`: the state plus the
events of earlier commands in the same batch. When the journal has accepted the batch, the draft is merged; when it
refuses the batch, the draft is dropped, and no reader has seen it. `apply` changes only drafts, in the writer and in
replay, so both give the same state.

Some tables are derived from others, because computing them for each read would be slow: `region_ids` finds a region by
name, `holdings` lists the regions that each running node holds, `free_memory` orders the nodes that lend, and
`claim_numbers` finds a workload's receipt. They are not part of the state's digest, and neither are `receipt_marks`,
which follow from the receipts. Neither is `terms`, which says where the last terms began: a state restored from an
older version's snapshot knows fewer of them, and is still equal. `generations` follows from the terms. `key_serial`
numbers the secret that signed the last signed batch, and is not in the digest either. Nor are `attributes_footprint`
and `memory_uses`, which are sums over the regions.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple, cast

import msgspec

from weft.ledger.core.free_memory import FreeMemory
from weft.model.access import Access, MachineRecord
from weft.model.attachment import Attachment
from weft.model.cache import CacheName, CacheRecord
from weft.model.cluster import Cluster
from weft.model.constants import LedgerPolicy
from weft.model.digest_encoding import NO_DIGEST, Digest, table_digest
from weft.model.endpoint import Endpoint
from weft.model.ids import AttachmentId, ClusterId, Generation, NodeId, Position, RegionId, RegionName, Term
from weft.model.node import Node
from weft.model.object import ObjectHash, StoredObject
from weft.model.object_name import NamedObject, ObjectName
from weft.model.quota import MemoryUse
from weft.model.range import Range, RangeId
from weft.model.receipt import Claim, Committee, SignedRun
from weft.model.region import Region
from weft.model.scheduling import SchedulerConfig

_ABSENT: Final = object()
GENERATIONS_PER_MS: Final = 1_000
"""More than a log has events in a millisecond. A JSON number keeps 53 bits, which is enough until the year 2255."""


class Ledger(msgspec.Struct, frozen=True, kw_only=True):
    """The log's own data: its cluster, its policy, its current term and writer, and the state of its secret."""

    cluster_id: ClusterId
    policy: LedgerPolicy
    term: Term
    writer: str
    address: str = ""
    access: Access | msgspec.UnsetType = msgspec.UNSET


class TermBegin(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Where in the log a term began: its first batch, and the digest of the batch before it.

    Two copies of a log can only diverge where a term begins. So these entries tell which of them a state belongs to,
    long after the batches were trimmed.
    """

    term: Term
    position: Position
    parent: Digest
    digest: Digest


class Marks(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A state's position in the log.

    `sequence` counts all events ever applied. `endpoints_generation` is the sequence number of the last event that
    changed an endpoint.
    """

    position: Position = Position(0)
    log_digest: Digest = NO_DIGEST
    sequence: int = 0
    endpoints_generation: Generation = Generation(0)


class TermGenerations(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The generations that the current term gives out: `first`, and for each event `offset` plus its sequence number.

    Nodes ignore a target that is older than theirs. If generations were only counted, a log that was restored from
    yesterday's backup would give out numbers that nodes have seen already. So a term begins with the time of day in
    microseconds, which is higher than all that was given out before, however much of the log is missing. If the clock
    is behind, the term skips ahead of it (`ledger/core/cluster.py`). Both are 0 where an earlier version began the
    term.
    """

    offset: int = 0
    first: Generation = Generation(0)

    def at_term(self, at_ms: int, sequence: int) -> "TermGenerations":
        """The generations of the term that this event begins. They grow even if the clock was set back."""
        offset = max(self.offset, at_ms * GENERATIONS_PER_MS - sequence)
        return TermGenerations(offset=offset, first=Generation(sequence + offset))

    def has_begun(self, at_ms: int) -> bool:
        """Whether the term had begun at that time."""
        return at_ms * GENERATIONS_PER_MS >= self.first


class ReceiptMarks(NamedTuple):
    """Receipt numbers: the last requested, the last signed, and the oldest in the state. `epoch` is the committee's."""

    requested: int = 0
    signed: int = 0
    oldest: int = 0
    epoch: int = 0


class Rows[Key, Row]:
    """The merged rows of one table."""

    __slots__ = ("rows",)

    def __init__(self) -> None:
        self.rows: dict[Key, Row] = {}

    def get(self, key: Key, /) -> Row | None:
        return self.rows.get(key)

    def __contains__(self, key: object, /) -> bool:
        return key in self.rows

    def __len__(self) -> int:
        return len(self.rows)

    def keys(self) -> Iterator[Key]:
        return iter(self.rows)

    def values(self) -> Iterator[Row]:
        return iter(self.rows.values())

    def items(self) -> Iterator[tuple[Key, Row]]:
        return iter(self.rows.items())

    def take_in(self, overlay: "Overlay[Key, Row]") -> None:
        """Merge a draft's changes."""
        if not overlay.removes:
            self.rows.update(cast("dict[Key, Row]", overlay.changed))
            return
        for key, row in overlay.changed.items():
            if row is _ABSENT:
                self.rows.pop(key, None)
            else:
                self.rows[key] = cast("Row", row)


class Overlay[Key, Row]:
    """A draft of one table: the merged rows, and the rows that this batch changed."""

    # Every event uses this several times, so lookups read the merged rows' dictionary directly.
    __slots__ = ("_rows", "changed", "removes")

    def __init__(self, base: Rows[Key, Row]) -> None:
        self._rows = base.rows
        self.changed: dict[Key, Row | object] = {}
        self.removes = False

    def get(self, key: Key, /) -> Row | None:
        """The draft's row, or None."""
        row = self.changed.get(key)
        if row is None:
            return self._rows.get(key)
        return None if row is _ABSENT else cast("Row", row)

    def __contains__(self, key: object, /) -> bool:
        row = self.changed.get(cast("Key", key))
        return key in self._rows if row is None else row is not _ABSENT

    def __len__(self) -> int:
        rows = self._rows
        return len(rows) + sum((row is not _ABSENT) - (key in rows) for key, row in self.changed.items())

    def keys(self) -> Iterator[Key]:
        """Every key this draft has."""
        for key in self._rows:
            if self.changed.get(key) is not _ABSENT:
                yield key
        for key, row in self.changed.items():
            if row is not _ABSENT and key not in self._rows:
                yield key

    def values(self) -> Iterator[Row]:
        """Every row this draft has."""
        for key in self.keys():
            row = self.get(key)
            assert row is not None
            yield row

    def put(self, key: Key, row: Row) -> None:
        """Set a row."""
        self.changed[key] = row

    def remove(self, key: Key) -> None:
        """Remove a row, if it exists."""
        if key in self:
            self.changed[key] = _ABSENT
            self.removes = True

    def clear(self) -> None:
        """Remove every row."""
        for key in list(self.keys()):
            self.remove(key)


class State:
    """The state after all merged batches. Only `merge` changes it."""

    __slots__ = (
        "attachments",
        "attributes_footprint",
        "caches",
        "claim_numbers",
        "claims",
        "cluster",
        "committees",
        "endpoints",
        "free_memory",
        "generations",
        "holdings",
        "key_serial",
        "ledger",
        "machines",
        "marks",
        "memory_uses",
        "name_counts",
        "names",
        "nodes",
        "objects",
        "publishers",
        "quotas",
        "range_serial",
        "ranges",
        "receipt_marks",
        "region_ids",
        "regions",
        "runs",
        "scheduler",
        "terms",
    )

    def __init__(self) -> None:
        self.ledger: Ledger | None = None
        self.cluster: Cluster | None = None
        self.scheduler: SchedulerConfig | None = None
        self.nodes = Rows[NodeId, Node]()
        self.free_memory = FreeMemory(self.nodes.rows)
        self.endpoints = Rows[NodeId, Endpoint]()
        self.regions = Rows[RegionId, Region]()
        self.region_ids = Rows[RegionName, RegionId]()
        self.attachments = Rows[AttachmentId, Attachment]()
        self.objects = Rows[ObjectHash, StoredObject]()
        self.caches = Rows[CacheName, CacheRecord]()
        self.ranges = Rows[RangeId, Range]()
        self.range_serial = 0
        self.attributes_footprint = 0
        self.quotas = Rows[str, int]()
        self.memory_uses = Rows[str, MemoryUse]()
        self.machines = Rows[NodeId, MachineRecord]()
        self.names = Rows[ObjectName, NamedObject]()
        self.name_counts = Rows[ObjectHash, int]()
        self.holdings = Rows[NodeId, tuple[RegionId, ...]]()
        self.publishers = Rows[str, int]()
        self.committees = Rows[int, Committee]()
        self.claims = Rows[int, Claim]()
        self.claim_numbers = Rows[bytes, int]()
        self.runs = Rows[int, SignedRun]()
        self.receipt_marks = ReceiptMarks()
        self.terms: tuple[TermBegin, ...] = ()
        self.generations = TermGenerations()
        self.key_serial: int | None = None
        self.marks = Marks()

    @property
    def generation(self) -> Generation:
        """The generation of the last event. No higher one was given out by this log."""
        return Generation(self.marks.sequence + self.generations.offset)

    def merge(self, draft: "Draft") -> None:
        """Merge a draft that was made from this state, with no other merge in between."""
        assert draft.base_marks == self.marks, "a draft is merged onto the state it was drafted on"
        self.ledger = draft.ledger
        self.cluster = draft.cluster
        self.scheduler = draft.scheduler
        self.free_memory.take_in(draft.nodes.changed)
        self.nodes.take_in(draft.nodes)
        self.endpoints.take_in(draft.endpoints)
        self.regions.take_in(draft.regions)
        self.region_ids.take_in(draft.region_ids)
        self.attachments.take_in(draft.attachments)
        self.objects.take_in(draft.objects)
        self.caches.take_in(draft.caches)
        self.ranges.take_in(draft.ranges)
        self.range_serial = draft.range_serial
        self.attributes_footprint = draft.attributes_footprint
        self.quotas.take_in(draft.quotas)
        self.memory_uses.take_in(draft.memory_uses)
        self.machines.take_in(draft.machines)
        self.names.take_in(draft.names)
        self.name_counts.take_in(draft.name_counts)
        self.holdings.take_in(draft.holdings)
        self.publishers.take_in(draft.publishers)
        if draft.receipt_marks is not self.receipt_marks:
            self.committees.take_in(draft.committees)
            self.claims.take_in(draft.claims)
            self.claim_numbers.take_in(draft.claim_numbers)
            self.runs.take_in(draft.runs)
            self.receipt_marks = draft.receipt_marks
        self.terms = draft.terms
        self.generations = draft.generations
        self.key_serial = draft.key_serial
        self.marks = draft.marks


class Draft:
    """A state and the events of a batch that is not merged yet."""

    __slots__ = (
        "attachments",
        "attributes_footprint",
        "base_generation",
        "base_marks",
        "begins_term",
        "caches",
        "claim_numbers",
        "claims",
        "cluster",
        "committees",
        "endpoints",
        "endpoints_generation",
        "free_memory",
        "generations",
        "holdings",
        "key_serial",
        "ledger",
        "log_digest",
        "machines",
        "memory_uses",
        "name_counts",
        "names",
        "nodes",
        "objects",
        "position",
        "publishers",
        "quotas",
        "range_serial",
        "ranges",
        "receipt_marks",
        "region_ids",
        "regions",
        "runs",
        "scheduler",
        "sequence",
        "terms",
    )

    def __init__(self, state: State) -> None:
        self.base_marks = marks = state.marks
        self.base_generation = state.generation
        # Every event changes the sequence, so these are separate attributes and become `Marks` only when read.
        self.position, self.log_digest = marks.position, marks.log_digest
        self.sequence, self.endpoints_generation = Generation(marks.sequence), marks.endpoints_generation
        self.ledger = state.ledger
        self.cluster = state.cluster
        self.scheduler = state.scheduler
        self.nodes = Overlay(state.nodes)
        self.free_memory = state.free_memory
        self.endpoints = Overlay(state.endpoints)
        self.regions = Overlay(state.regions)
        self.region_ids = Overlay(state.region_ids)
        self.attachments = Overlay(state.attachments)
        self.objects = Overlay(state.objects)
        self.caches = Overlay(state.caches)
        self.ranges = Overlay(state.ranges)
        self.range_serial = state.range_serial
        self.attributes_footprint = state.attributes_footprint
        self.quotas = Overlay(state.quotas)
        self.memory_uses = Overlay(state.memory_uses)
        self.machines = Overlay(state.machines)
        self.names = Overlay(state.names)
        self.name_counts = Overlay(state.name_counts)
        self.holdings = Overlay(state.holdings)
        self.publishers = Overlay(state.publishers)
        self.committees = Overlay(state.committees)
        self.claims = Overlay(state.claims)
        self.claim_numbers = Overlay(state.claim_numbers)
        self.runs = Overlay(state.runs)
        self.receipt_marks = state.receipt_marks
        self.terms = state.terms
        self.generations = state.generations
        self.key_serial = state.key_serial
        self.begins_term = False

    @property
    def marks(self) -> Marks:
        """This draft's position in the log."""
        return Marks(self.position, self.log_digest, self.sequence, self.endpoints_generation)

    @property
    def generation(self) -> Generation:
        """The generation of the event that is being applied."""
        return Generation(self.sequence + self.generations.offset)


type View = State | Draft
"""What decisions and plans read."""


def by_free_memory(view: View) -> Iterator[Node]:
    """The nodes that lend memory, those with the most free memory first."""
    changed = view.nodes.changed if isinstance(view, Draft) else {}
    return (node for node_id in view.free_memory.order(changed) if (node := view.nodes.get(node_id)) is not None)


def state_digest(state: State) -> Digest:
    """The digest of the whole state, with rows sorted by key. Equal logs give equal digests."""
    singles: list[tuple[str, Any]] = [
        ("cluster", state.cluster),
        ("ledger", state.ledger),
        ("marks", state.marks),
        ("scheduler", state.scheduler),
    ]
    return table_digest(
        [
            ("attachments", sorted(state.attachments.items())),
            ("caches", sorted(state.caches.items())),
            ("machines", sorted(state.machines.items())),
            ("claims", sorted(state.claims.items())),
            ("committees", sorted(state.committees.items())),
            ("endpoints", sorted(state.endpoints.items())),
            # A table without rows adds nothing, so logs from before this table keep their digests.
            ("names", sorted(state.names.items())),
            ("nodes", sorted(state.nodes.items())),
            ("objects", sorted(state.objects.items())),
            ("publishers", sorted(state.publishers.items())),
            ("quotas", sorted(state.quotas.items())),
            ("range_serial", [("newest", state.range_serial)] if state.range_serial else []),
            ("ranges", sorted(state.ranges.items())),
            ("regions", sorted(state.regions.items())),
            ("runs", sorted(state.runs.items())),
            ("singles", singles),
        ]
    )
