"""An engine pool: the replicas of one engine on a node, as the node last reported them.

Each replica has its own address and slots, so jobs are placed on replicas, and adapters are bound to them. A pool
without named replicas has one, with the default id.

A `PoolSnapshot` is kept in memory until the next report, and is never in the log. The log has only the ids of the pools
that a node registered.
"""

from typing import Final

import msgspec

from weft.model.ids import NodeId

POOLS_MAX: Final = 256
"""Engine pools on one node. A machine has a few devices, and a few engines on each."""
MODELS_MAX: Final = 1_024
"""Models in one pool. A heartbeat with all of them stays within its size limit."""
GPUS_MAX: Final = 256
"""GPUs in one machine."""

DEFAULT_POOL_ID: Final = "default"
DEFAULT_REPLICA_ID: Final = "r0"
LOCAL: Final = NodeId("")
"""The owner of the engines on the coordinator's own machine, which belong to no node. No node can have this id."""


class PoolSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report about one replica of a pool.

    `devices` None means that the node did not say which devices the pool runs on; empty means that it runs on none.
    `url` is where the replica's engine answers, when a handoff file named it.
    """

    pool_id: str
    ready: bool
    slots_free: int
    slots_total: int
    draining: bool = False
    vram_free_bytes: int = 0
    engine: str | None = None
    models_available: tuple[str, ...] = ()
    devices: tuple[str, ...] | None = None
    replica_id: str = DEFAULT_REPLICA_ID
    url: str | None = None

    @property
    def replica_key(self) -> "ReplicaKey":
        """The pool and replica ids."""
        return self.pool_id, self.replica_id

    @property
    def is_open(self) -> bool:
        """Whether the replica takes jobs, regardless of free slots."""
        return self.ready and not self.draining

    @property
    def is_unresponsive(self) -> bool:
        """Whether the engine is running, but fails its health check."""
        return not self.ready and self.url is not None


ReplicaKey = tuple[str, str]
"""A pool and a replica of it, on one node."""

PoolKey = tuple[NodeId, str, str]
"""A node, a pool and a replica. The node is part of the key because two nodes may both have a pool "pool-0"."""


def parse_device_mask(mask: str) -> tuple[str, ...]:
    """The devices in a mask like "0,1" or "GPU0, GPU1", sorted and without duplicates."""
    return tuple(sorted({device.strip() for device in mask.split(",") if device.strip()}))
