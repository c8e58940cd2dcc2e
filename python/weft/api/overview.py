"""The overview: a bounded summary of the cluster that is sent once a second, for the page at /ui and `weft top`."""

from typing import Final, Literal

import msgspec

from weft.api.caches import CacheSummary
from weft.api.fields import Name
from weft.api.ledger import LedgerInfo
from weft.api.nodes import Done
from weft.api.receipts import CommitteeInfo, ReceiptLine
from weft.api.regions import JobUse
from weft.api.route import Route
from weft.model import errors
from weft.model.health import Condition, Health


class ClusterOverview(msgspec.Struct, frozen=True, kw_only=True):
    """The totals. Rates cover what nodes and programs last reported. `name` is None before the cluster is founded.

    `troubles` are short phrases for what is wrong now, the causes first, such as `machine b is offline`.
    `is_writable` is false while the first of them says why writes fail. While `is_probing` is true, the journal has
    not answered a test write yet, and a request within a few seconds has the result. `objects_condition` is the
    health of the worst object.
    """

    name: str | None
    version: str
    position: int
    nodes: int
    nodes_online: int
    regions: int
    objects: int
    objects_short: int
    lent_bytes: int
    held_bytes: int
    faults_per_s: float
    fault_us_mean: float
    transfers_per_s: float
    bytes_per_s: float
    troubles: list[str] = []
    is_writable: bool = True
    is_probing: bool = False
    objects_condition: Health = "unknown"


class CoordinatorOverview(msgspec.Struct, frozen=True, kw_only=True):
    """A coordinator, with the fingerprint of its machine's key and that machine's nodes, as far as they are known.

    A writer is `isolated` while it cannot reach the journal. `is_removed` says that an operator removed its machine.
    Another is `unknown` for the first seconds of a term, until it reports. `trouble` says why a member of a chain
    responds but does not work.
    """

    address: str
    role: Literal["writer", "isolated", "follower", "unknown", "offline"]
    key: str | None
    nodes: list[str]
    is_removed: bool
    trouble: str | None = None


class NodeOverview(msgspec.Struct, frozen=True, kw_only=True):
    """A machine: what it lends, and how much of that regions hold.

    Its status is `unknown` until it has reported to a new writer.
    `trouble` says why other machines cannot reach it, and what to do. The fields after it are those of a member of
    the cluster. They are 0 while the machine lends all that it may, and has never given memory back.
    """

    id: str
    status: Literal["joining", "online", "unknown", "suspect", "draining", "offline"]
    address: str
    lent_bytes: int
    held_bytes: int
    trouble: str = ""
    given_back_bytes: int = 0
    lend_bytes_max: int = 0
    lends_since_ms: int = 0
    spilled_bytes: int = 0
    on_battery: bool = False


class BusyNode(msgspec.Struct, frozen=True, kw_only=True):
    """What other machines read from and write to a node per second."""

    id: str
    transfers_per_s: float
    bytes_per_s: float


class NodeLoad(msgspec.Struct, frozen=True, kw_only=True):
    """How busy a machine is. `cpu` is the share of its processors in use, `disk` the share of time that tasks wait for
    a disk.
    """

    id: str
    cpu: float
    memory_free_bytes: int
    disk: float


class History(msgspec.Struct, frozen=True, kw_only=True):
    """The last hour, the oldest first, in steps of `step_ms`. All lists have the same length."""

    step_ms: int
    faults_per_s: list[float]
    bytes_per_s: list[int]
    held_bytes: list[int]


class RegionOverview(msgspec.Struct, frozen=True, kw_only=True):
    """A region. `faults_per_s` is its heat: the remote page faults of the programs that have it attached.

    `silent` are lenders that do not answer now. The programs have `local_bytes` in their own memory, of which
    `compressed_memory_bytes` hold `compressed_bytes`, and `away_bytes` only at lenders. `array` is the dtype and
    shape of an array or a shared value, such as `float32[1000, 8]`, and `alias` the name that a value is shared as.
    `bytes_per_s` is what its lenders serve over TCP, which includes the indexing of arrays.
    `condition` is its health, which `reason` explains. `is_degraded` and `unreachable` repeat two of its values; the
    latter is null if no lender is silent.
    """

    name: str
    state: Literal["planned", "ready", "damaged", "deleting", "failed"]
    sealed: bool
    size_bytes: int
    lenders: int
    replicas: int
    extents_lost: int
    extents_copied: int
    error: str | None
    holders: list[str]
    faults_per_s: float
    local_bytes: int
    silent: list[str] = []
    compressed_bytes: int = 0
    compressed_memory_bytes: int = 0
    away_bytes: int = 0
    array: str | None = None
    alias: str | None = None
    bytes_per_s: int = 0
    unreachable: bool | None = None
    is_degraded: bool = False
    condition: Condition = "unknown"
    reason: str = ""


class UserOverview(msgspec.Struct, frozen=True, kw_only=True):
    """The memory of the regions, arrays and jobs that a user created, with replicas, and the hosts with most of it.

    Clients report these names themselves. `user` is null for those that report none. `held_bytes` is what
    `quota_bytes` limits. `cache_bytes` is in the caches that the user created, and does not count.
    """

    user: str | None
    hosts: list[str]
    regions: int
    held_bytes: int
    quota_bytes: int | None = None
    cache_bytes: int = 0


class JobOverview(JobUse, frozen=True, kw_only=True):
    """A program under `weft run` that has pages on lenders or a disk. `holder` is its host and process id."""

    holder: str


class DiskJobBody(msgspec.Struct, frozen=True, kw_only=True):
    """The report of a job that has no attachment to report with. After the one that `is_last`, it is not listed."""

    job: JobUse
    holder: Name
    is_last: bool = False


class FailedJob(msgspec.Struct, frozen=True, kw_only=True):
    """A job that ended at `at_ms`, in the last ten minutes, while a part of its memory was lost or unreachable."""

    name: str
    command: str
    holder: str
    at_ms: int
    cause: str


EngineState = Literal["ready", "draining", "unresponsive", "not ready", "offline"]


class EngineOverview(msgspec.Struct, frozen=True, kw_only=True):
    """An inference engine, with the slots that new jobs can get and its first few models.

    `node_id` is null for an engine on the coordinator's machine.
    """

    node_id: str | None
    pool_id: str
    replica_id: str
    state: EngineState
    url: str | None
    slots_free: int
    slots_total: int
    models: list[str]


class LogLine(msgspec.Struct, frozen=True, kw_only=True):
    """An event of the log: its kind in words, and the name of what it is about."""

    position: int
    at_ms: int
    kind: str
    about: str


class ReceiptsOverview(msgspec.Struct, frozen=True, kw_only=True):
    """The committee, how many receipts were requested and signed, and the newest of them, oldest first."""

    committee: CommitteeInfo
    requested: int
    signed: int
    newest: list[ReceiptLine]


class OverviewPart(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The summary. In a stream, the first part has everything, and each later one the lists that have changed.

    `nodes` and `regions` are the first `OVERVIEW_ROWS_MAX`, with those in trouble first, then the busiest regions.
    `busy` are the nodes with the most traffic, and `log` are the newest events, oldest first, without changes of
    what nodes lend. `loads` are of the nodes that report theirs.
    `receipts` is left out while no committee signs receipts.
    """

    cluster: ClusterOverview | None = None
    coordinators: list[CoordinatorOverview] | None = None
    nodes: list[NodeOverview] | None = None
    busy: list[BusyNode] | None = None
    loads: list[NodeLoad] | None = None
    history: History | None = None
    jobs: list[JobOverview] | None = None
    failed_jobs: list[FailedJob] | None = None
    regions: list[RegionOverview] | None = None
    users: list[UserOverview] | None = None
    caches: list[CacheSummary] | None = None
    engines: list[EngineOverview] | None = None
    log: list[LogLine] | None = None
    ledger: LedgerInfo | None = None
    receipts: ReceiptsOverview | None = None


OVERVIEW: Final[tuple[Route, ...]] = (
    Route(
        operation="show_overview",
        method="GET",
        path="/overview",
        summary="A summary of the cluster; once a second, as server-sent events, if Accept names text/event-stream.",
        reply=OverviewPart,
        media="text/event-stream",
        part=OverviewPart,
        errors=(errors.Unavailable,),
    ),
    Route(
        operation="report_disk_job",
        method="POST",
        path="/overview/jobs",
        summary="Report a job of `weft run` that has pages on its disk, and none on lenders.",
        body=DiskJobBody,
        reply=Done,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="show_ui",
        method="GET",
        path="/ui",
        summary="The dashboard page. It contains no data itself.",
        media="text/html",
        open_to_all=True,
    ),
)
