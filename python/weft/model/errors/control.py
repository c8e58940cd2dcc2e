"""Errors about clusters, nodes, regions and placements."""

from weft.model.errors.tree import Conflict, Failed, Gone, NotFound


class ClusterNotFound(NotFound, code="CLUSTER_NOT_FOUND"):
    """No cluster has been created."""


class NodeNotFound(NotFound, code="NODE_NOT_FOUND"):
    """The cluster has no node with that ID. Facts: node_id."""


class EndpointNotFound(NotFound, code="ENDPOINT_NOT_FOUND"):
    """The node has not registered an endpoint. Facts: node_id."""


class RegionNotFound(NotFound, code="REGION_NOT_FOUND"):
    """No region with that name exists. Facts: region."""


class CacheNotFound(NotFound, code="CACHE_NOT_FOUND"):
    """No cache with that name exists. Facts: cache."""


class QuotaNotFound(NotFound, code="QUOTA_NOT_FOUND"):
    """The user has no own quota, or there is no default quota. Facts: user."""


class AttachmentNotFound(NotFound, code="ATTACHMENT_NOT_FOUND"):
    """The attachment was closed, has expired or never existed. Facts: region, attachment_id."""


class PlacementNotFound(NotFound, code="PLACEMENT_NOT_FOUND"):
    """The placement (slot reservation) was released, has expired or never existed. Facts: placement_id."""


class NoSuitableNode(NotFound, code="NO_SUITABLE_NODE"):
    """No node fits the workload, or there are no nodes. Facts: nodes, and explanation if it was requested."""


class ModelNotAvailable(NotFound, code="MODEL_NOT_AVAILABLE"):
    """No online node serves the model. Facts: model."""


class ClusterExists(Conflict, code="CLUSTER_EXISTS"):
    """A cluster already exists; a coordinator has only one. Facts: cluster_name."""


class NodeExists(Conflict, code="NODE_EXISTS"):
    """A node with that ID is already in the cluster. Facts: node_id."""


class NodeBanned(Conflict, code="NODE_BANNED"):
    """An operator has removed this machine, and it has not been joined again. Facts: node_id."""


class RotationRefused(Conflict, code="ROTATION_REFUSED"):
    """A step of a secret rotation is not signed by a writer's machine, or conflicts with the log."""


class IncarnationRetired(Conflict, code="INCARNATION_RETIRED"):
    """A newer process has registered with this node's ID. Facts: node_id."""


class BeatReplayed(Conflict, code="BEAT_REPLAYED"):
    """A heartbeat's timestamp is not newer than that of the last accepted heartbeat. Facts: node_id."""


class RegionExists(Conflict, code="REGION_EXISTS"):
    """A region with that name already exists. Facts: region, state."""


class RegionNotReady(Conflict, code="REGION_NOT_READY"):
    """The region is not ready, has lost data (`damaged`), has failed or is being deleted. Facts: region, state."""


class RegionSealed(Conflict, code="REGION_SEALED"):
    """The region is sealed, and therefore read-only. Facts: region."""


class RegionNotSealed(Conflict, code="REGION_NOT_SEALED"):
    """This attachment mode requires a sealed (read-only) region. Facts: region."""


class RegionInUse(Conflict, code="REGION_IN_USE"):
    """The region has open attachments. Facts: region, attachments."""


class AttachmentConflict(Conflict, code="ATTACHMENT_CONFLICT"):
    """The region already has an attachment that conflicts with the requested one. Facts: region, holders."""


class CapacityExceeded(Conflict, code="CAPACITY_EXCEEDED"):
    """The request exceeds the cluster's free memory. Facts: wanted_bytes, free_bytes."""


class ArrayTooLarge(CapacityExceeded, MemoryError, code="array_too_large"):  # noqa: N818 - named like its siblings.
    """An array or a value passed to `share` does not fit in cluster memory, or a copy does not fit in local memory."""


# Not a `CapacityExceeded`: for that, the coordinator ends the suspended programs of every user to make room.
class QuotaExceeded(Conflict, code="QUOTA_EXCEEDED"):
    """The request exceeds a user's quota. Facts: user, quota_bytes, held_bytes, wanted_bytes, free_bytes.

    The last two are sizes of one replica: the one that was asked for, and that of the largest region that would fit.
    """


class NotYet(Conflict, code="NOT_YET"):
    """The operation is not supported, such as a `shared` attachment of a region that is not an array."""


class PositionAhead(Conflict, code="POSITION_AHEAD"):
    """The requested position is past the end of this log, so it belongs to another log. Facts: from, position."""


class AnswerForgotten(Conflict, code="ANSWER_FORGOTTEN"):
    """The request's `seen_position` is too old to tell whether it is a repeat, so it was refused. Facts: position."""


class WorkerReset(Gone, code="WORKER_RESET"):
    """The node that ran the inference job failed, so the job was lost. Facts: placement_id, node_id."""


class PositionCompacted(Gone, code="POSITION_COMPACTED"):
    """The log was trimmed, and no longer contains this position. Facts: from, oldest."""


class Unavailable(Failed, code="UNAVAILABLE", temporary=True):
    """The service is temporarily unavailable. Facts: reason."""


class NotTheWriter(Unavailable, code="NOT_THE_WRITER"):
    """This coordinator is a follower, not the leader (the writer). Facts: writer, its address or an empty string."""


class OutcomeUnknown(Failed, code="outcome_unknown"):
    """The answer to an append or resize was lost, and is no longer remembered. Facts: region."""


class LenderSilent(Failed, code="LENDER_SILENT", temporary=True):
    """Timed out waiting for lenders to acknowledge the request. Facts: nodes."""


class CloudProfileOff(Failed, code="CLOUD_PROFILE_OFF"):
    """The coordinator runs in the home profile, which disables the node API (`/v2/nodes`). Facts: variable, node_id."""


class Internal(Failed, code="INTERNAL"):
    """An internal error. The details are not returned; they are logged under the request id."""


class PoolUnavailable(Failed, code="POOL_UNAVAILABLE", temporary=True):
    """No matching pool of inference engines has a free slot. Facts: refused, the number of pools per reason."""


class AdmissionRejected(Failed, code="ADMISSION_REJECT", temporary=True):
    """Too many jobs are queued for an inference engine slot. Facts: waiting."""


class QueueFullDropped(Failed, code="QUEUE_FULL_DROP_LRU", temporary=True):
    """A queued job was dropped from the full queue to admit a newer one. Facts: waiting."""


class NodeUnavailable(Failed, code="NODE_UNAVAILABLE"):
    """The requested node is not available for work. Facts: node_id."""
