"""How the coordinators of a shared journal tell each other and their clients where they are."""

from enum import StrEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.engine_nodes import PoolBody
from weft.api.route import Route
from weft.model import errors
from weft.model.constants import COORDINATORS_MAX
from weft.model.engine_pool import POOLS_MAX

COORDINATORS_HEADER: Final = "weft-coordinators"
"""In every response: the URLs of all coordinators, separated by spaces, beginning with the writer's."""
CLUSTER_HEADER: Final = "weft-cluster"
"""In every response: the cluster id; empty while the log is."""
ROLE_HEADER: Final = "weft-role"
"""In every response: the `CoordinatorRole` of the one that responds."""
POSITION_HEADER: Final = "weft-position"
"""In every response: the last log position that the sender has applied."""


class CoordinatorRole(StrEnum):
    """A writer is `isolated` while it cannot reach the journal. Another one may have taken over then."""

    WRITER = "writer"
    FOLLOWER = "follower"
    ISOLATED = "isolated"


class CoordinatorBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The URL at which clients reach a follower."""

    address: Annotated[str, Meta(max_length=512)]


class CoordinatorsReply(msgspec.Struct, frozen=True, kw_only=True):
    """The URLs of all coordinators, beginning with the writer's."""

    coordinators: Annotated[list[str], Meta(max_length=COORDINATORS_MAX)]


Pools = Annotated[list[PoolBody], Meta(max_length=POOLS_MAX)]


class CoordinatorEngines(msgspec.Struct, frozen=True, kw_only=True):
    """The engines whose service discovery files are on the machine of the coordinator at `address`."""

    address: Annotated[str, Meta(max_length=512)]
    pools: Pools


class EnginesReply(msgspec.Struct, frozen=True, kw_only=True):
    """The engines of all coordinators by address, which the follower needs if it takes over."""

    engines: Annotated[dict[str, Pools], Meta(max_length=COORDINATORS_MAX + 1)]


COORDINATORS: Final[tuple[Route, ...]] = (
    Route(
        operation="announce_coordinator",
        method="POST",
        path="/coordinators",
        summary="A follower tells the writer its address, which clients then use after a failover.",
        body=CoordinatorBody,
        reply=CoordinatorsReply,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="report_coordinator_engines",
        method="POST",
        path="/coordinators/engines",
        summary="A follower reports the engines that are registered on its machine, so that the writer uses them too.",
        body=CoordinatorEngines,
        reply=EnginesReply,
        errors=(errors.NotTheWriter,),
    ),
)
