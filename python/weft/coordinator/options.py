"""What a coordinator is assembled from: where its log is stored, and how it behaves."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from weft.coordinator.chain.backend import ChainPorts
from weft.coordinator.limits import Limits
from weft.coordinator.scheduling.waiting_jobs import Admission
from weft.ledger.availability.layer import Layer
from weft.ledger.core.engine_choice import Strategy
from weft.ledger.journal import Journal, SharedJournal
from weft.ledger.journal.acknowledged import AcknowledgedTail
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.availability import AvailabilityPolicy, Role

CLUSTER_NAME: Final = "weft"
"""The cluster's name when its first node registers through an API that has no clusters."""


@dataclass(frozen=True, kw_only=True)
class LogStorage:
    """The opened log."""

    journal: Journal
    shared: SharedJournal | None = None
    """The same journal, if other coordinators use it too."""
    acknowledged: AcknowledgedTail | None = None
    """Records how far a shared journal has the log, before a caller is answered."""
    chain: ChainPorts | None = None
    """Makes the coordinator a member of a chain. `journal` is then that of its cache."""
    snapshots: SnapshotFolder | None = None
    layers: Mapping[Role, Layer] | None = None
    directory: Path | None = None
    """For the cursors of the layers. Without it, they are kept in memory."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """A coordinator's identity, access rules and policies."""

    name: str
    address: str = ""
    """Where other coordinators reach this one."""
    machine_key: str | None = None
    """Its holder may rotate the secret once this coordinator has been the writer."""
    tokens: tuple[str, ...] = ()
    trusts_own_user: bool = False
    loopback_exempt: bool = False
    host_names: Collection[str] | None = None
    """A request without a token must name the coordinator by its address, localhost or one of these. None: any."""
    home: bool = True
    cluster_name: str = CLUSTER_NAME
    strategy: Strategy = Strategy.ROUND_ROBIN
    admission: Admission = field(default_factory=Admission)
    limits: Limits = field(default_factory=Limits)
    availability: AvailabilityPolicy = field(default_factory=AvailabilityPolicy)
