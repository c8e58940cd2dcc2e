"""A node: a machine in the cluster.

A node's record has groups of fields, and each API owns one: the cluster API `machine`, the node API `engines`, the
storage API `storage`. An API replaces its own group and leaves the others. If an API has to show a field that it was
never given, the value is derived from the other groups. `Node` is the record in the state, and `NodeDescription` is
what a request says about a node. They are separate types, because only the log decides which incarnation is the current
one.
"""

from enum import StrEnum
from typing import Final

import msgspec

from weft.model.ids import Generation, Incarnation, NodeId

DEFAULT_ZONE: Final = "default"
"""The zone of a node without one."""


class NodeStatus(StrEnum):
    """The stored status of a node. "suspect", which APIs show too, is computed and never stored."""

    JOINING = "joining"
    ONLINE = "online"
    DRAINING = "draining"
    OFFLINE = "offline"


class Machine(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The fields the cluster API owns."""

    hostname: str
    ip_address: str
    cpu_count: int
    memory_mb: int


class Gpu(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One device of a machine."""

    device_id: int
    name: str
    vram_total_bytes: int
    compute_capability: str | None = None


class Capabilities(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A machine's hardware. None means that it did not report a value, which is not the same as zero."""

    gpus: tuple[Gpu, ...] = ()
    cpu_cores: int | None = None
    ram_total_bytes: int | None = None


class EngineHost(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The fields the node API owns. A node that has them runs engines and sends heartbeats."""

    machine_id: str
    address: str
    pool_ids: tuple[str, ...]
    capabilities: Capabilities
    version: str | None = None


class StorageHost(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The fields the storage API owns."""

    zone: str
    addr: str
    capacity_gb: int


class NodeDescription(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node as described when it joins. A group is None if the node did not register through that API."""

    node_id: NodeId
    status: NodeStatus
    machine: Machine | None
    lend_bytes: int
    engines: EngineHost | None = None
    storage: StorageHost | None = None


class Node(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node in the state.

    incarnation     None until the first heartbeat; before that, the node cannot miss any
    retired         earlier incarnations, newest last, so that a late heartbeat of a dead process is refused
    generation      the sequence number of the last event that changed what this node should hold
    reserved_bytes  the memory that regions have reserved on the current incarnation
    drained         the node gets no new work; stays set while it is offline, which `status` cannot show
    appeared        the node sent a heartbeat without an incarnation, and more are expected
    """

    node_id: NodeId
    status: NodeStatus
    machine: Machine | None
    lend_bytes: int
    reserved_bytes: int
    incarnation: Incarnation | None
    retired: tuple[Incarnation, ...]
    generation: Generation
    joined_at_ms: int
    engines: EngineHost | None = None
    storage: StorageHost | None = None
    drained: bool = False
    appeared: bool = False

    @property
    def active(self) -> bool:
        """Whether the node counts towards what the cluster has."""
        return self.status is NodeStatus.ONLINE

    @property
    def free_bytes(self) -> int:
        """The lent memory that no region has reserved."""
        return max(0, self.lend_bytes - self.reserved_bytes)

    @property
    def is_watched(self) -> bool:
        """Whether heartbeats are expected: the node has sent one before, or has registered at the node API."""
        return self.incarnation is not None or self.engines is not None or self.appeared

    @property
    def memory_mb(self) -> int:
        """The machine's memory, from the API that reported it; 0 when none did."""
        if self.machine is not None:
            return self.machine.memory_mb
        ram_bytes = self.engines.capabilities.ram_total_bytes if self.engines is not None else None
        return (ram_bytes or 0) >> 20

    @property
    def cpu_count(self) -> int:
        """The machine's processors, from the API that reported them; 0 when none did."""
        if self.machine is not None:
            return self.machine.cpu_count
        return (self.engines.capabilities.cpu_cores if self.engines is not None else None) or 0

    @property
    def zone(self) -> str:
        """The failure domain of the node."""
        return self.storage.zone if self.storage is not None else DEFAULT_ZONE

    @property
    def capacity_gb(self) -> int:
        """How much the node can store: what it reported to the storage API, else the size of its memory."""
        return self.storage.capacity_gb if self.storage is not None else self.memory_mb >> 10


class NodeStats(msgspec.Struct, frozen=True, kw_only=True):
    """The storage API's five figures, with its names and units.

    `cpu_free` and `io_pressure` are shares from 0 to 1.
    """

    cpu_free: float
    ram_free_mb: float
    gpu_free: float = 0.0
    latency_ms: float = 10.0
    io_pressure: float = 0.0


UNKNOWN_STATS: Final = NodeStats(cpu_free=0.0, ram_free_mb=0.0, gpu_free=0.0, latency_ms=9_999.0, io_pressure=1.0)
"""The load of a node that has not reported any. It ranks behind all that have."""
