"""Placement: keys on the ring, workloads on nodes, jobs on engine pools, and available models.

The storage API's bodies ignore unknown fields. The placement of jobs is an addition of Weft and refuses them.
"""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.errors import Family
from weft.api.fields import Count, Name, NodeIdText, WaitMs
from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.object import REPLICA_COUNT, REPLICA_COUNT_MAX

POOL_DEVICES_MAX: Final = 256
"""Devices in one machine. The largest have several dozen."""
WEIGHT_MAX: Final = 1e9
"""The largest weight of the scheduler. Five products of it with the largest figure that a node may report still add up
to a finite number. Without a bound, scores could become infinite and their differences undefined."""
SLOT_LEASE_MS_MAX: Final = 3_600_000
"""The longest time for which a crashed caller can block a slot. Longer jobs renew their lease."""
Amount = Annotated[float, Meta(ge=0)]
Weight = Annotated[float, Meta(ge=0, le=WEIGHT_MAX)]
StrategyName = Literal["round-robin", "least-loaded", "random"]


class PlacementQuery(msgspec.Struct, frozen=True, kw_only=True):
    """The wanted number of replicas."""

    rf: Annotated[int, Meta(ge=0, le=REPLICA_COUNT_MAX)] = REPLICA_COUNT


class WorkloadBody(msgspec.Struct, frozen=True, kw_only=True):
    """The needs of a workload. A field that is omitted or null is no requirement."""

    cpu_req: Amount | None = None
    ram_req_mb: Amount | None = None
    gpu_req: Amount | None = None
    max_latency_ms: Amount | None = None
    io_tolerance: Amount | None = None


class ExplainQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Whether to include the scheduler's result for every node."""

    explain: bool = False


class VerdictInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The scheduler's result for one node: a score, or why it was rejected."""

    node_id: str
    score: float | None
    refused: str | None


class Scheduled(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The best node. With `?explain=1`, also the results for all nodes, by rank."""

    node_id: str
    explanation: list[VerdictInfo] | None = None


class WeightsBody(msgspec.Struct, frozen=True, kw_only=True):
    """The weights to set, with the storage API's defaults for omitted ones. These differ from the initial weights.

    `normalised` is a Weft extension: figures are first divided by the best one among the candidates.
    """

    w_cpu: Weight = 1.0
    w_ram: Weight = 1.0
    w_gpu: Weight = 0.5
    w_latency: Weight = 0.8
    w_io: Weight = 0.6
    normalised: bool = False


class SchedulerConfigInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The current weights. `version` counts how often they were set."""

    w_cpu: float
    w_ram: float
    w_gpu: float
    w_latency: float
    w_io: float
    normalised: bool
    version: int


class SchedulerConfiguredBody(msgspec.Struct, frozen=True, kw_only=True):
    """The weights were set."""

    ok: Literal[True] = True
    message: Literal["scheduler config updated"] = "scheduler config updated"
    config: SchedulerConfigInfo


class PinBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The node on which a job must run."""

    node_id: NodeIdText


class JobBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The needs of a job, and how to choose among the suitable engine pools.

    `devices` are names or numbers of devices that the pool must run on. `session` keeps the jobs of one conversation on
    one node while it has space. Without a `strategy`, the coordinator's default is used. If no slot is free, the job
    waits for one for up to `wait_ms`, interactive jobs before batch jobs. With `lease_ms`, the job holds its slot
    until it is released or the lease expires; otherwise only until the node's next report.
    """

    model: Name | None = None
    vram_bytes: Count | None = None
    devices: Annotated[list[Count | Name], Meta(max_length=POOL_DEVICES_MAX)] | None = None
    session: Name | None = None
    placement: PinBody | None = None
    strategy: StrategyName | None = None
    priority: Literal["interactive", "batch"] = "interactive"
    wait_ms: WaitMs = 0
    lease_ms: Annotated[int, Meta(ge=1, le=SLOT_LEASE_MS_MAX)] | msgspec.UnsetType = msgspec.UNSET


class JobPlaced(msgspec.Struct, frozen=True, kw_only=True):
    """The slot of a job. `url` is the engine's, if it is known. `lease_ms` is the lease's duration, if there is one.

    `node_id` and `node_address` are null for an engine on the coordinator's machine, and for the default pool.
    """

    placement_id: str
    node_id: str | None
    pool_id: str
    replica_id: str
    node_address: str | None
    url: str | None = None
    lease_ms: int | None = None


class ModelAvailability(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that have a model, and the total slots of their pools with it."""

    model_id: str
    nodes: list[str]
    total_nodes: int
    total_capacity: int


class Availability(msgspec.Struct, frozen=True, kw_only=True):
    """The models on live nodes. A replicated model is on more than one node."""

    models: list[ModelAvailability]
    total_models: int
    replicated_models: int
    single_node_models: int


PLACEMENT: Final[tuple[Route, ...]] = (
    Route(
        operation="place_key",
        method="GET",
        path="/placement/{hash}",
        any_key=True,
        summary="The nodes that should store a key, in order of preference. No zone repeats until all zones are used.",
        family=Family.STORAGE,
        query=PlacementQuery,
        reply=list[str],
    ),
    Route(
        operation="schedule",
        method="POST",
        path="/schedule",
        summary="The best node for a workload; with explain=1, also the result for every node.",
        family=Family.STORAGE,
        body=WorkloadBody,
        query=ExplainQuery,
        reply=Scheduled,
        errors=(errors.NoSuitableNode, errors.NotTheWriter),
    ),
    Route(
        operation="configure_scheduler",
        method="POST",
        path="/scheduler/config",
        summary="Set the scheduler's weights. An omitted weight is set to the storage API's default.",
        family=Family.STORAGE,
        body=WeightsBody,
        reply=SchedulerConfiguredBody,
        errors=WRITE_ERRORS,
    ),
    Route(
        operation="show_scheduler_config",
        method="GET",
        path="/scheduler/config",
        summary="The scheduler's current weights.",
        family=Family.STORAGE,
        reply=SchedulerConfigInfo,
    ),
    Route(
        operation="place_job",
        method="POST",
        path="/v2/placements",
        summary="Select an engine for a job. With lease_ms, hold its slot; with wait_ms, wait for a free one.",
        family=Family.POOLS,
        body=JobBody,
        reply=JobPlaced,
        errors=(
            errors.PoolUnavailable,
            errors.AdmissionRejected,
            errors.QueueFullDropped,
            errors.ModelNotAvailable,
            errors.NodeUnavailable,
            errors.PlacementNotFound,
            errors.WorkerReset,
        ),
    ),
    Route(
        operation="show_job",
        method="GET",
        path="/v2/placements/{placement_id}",
        summary="A job's slot; WORKER_RESET if the job was lost with its node.",
        family=Family.POOLS,
        reply=JobPlaced,
        errors=(errors.PlacementNotFound, errors.WorkerReset, errors.NotTheWriter),
    ),
    Route(
        operation="renew_job",
        method="POST",
        path="/v2/placements/{placement_id}/renew",
        summary="Restart the lease of a job's slot.",
        family=Family.POOLS,
        reply=JobPlaced,
        errors=(errors.PlacementNotFound, errors.WorkerReset, errors.Unavailable),
    ),
    Route(
        operation="end_job",
        method="DELETE",
        path="/v2/placements/{placement_id}",
        summary="Finish a job and free its slot. Idempotent.",
        family=Family.POOLS,
        status=204,
        errors=(errors.PlacementNotFound, errors.NotTheWriter),
    ),
    Route(
        operation="show_availability",
        method="GET",
        path="/v2/catalog/availability",
        summary="The available models, and the nodes that have them.",
        family=Family.POOLS,
        reply=Availability,
        cloud_only=True,
        errors=(errors.CloudProfileOff,),
    ),
)
