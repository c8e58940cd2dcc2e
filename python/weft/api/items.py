"""Items: what users keep in the pool. An item is a region, an array, a shared value, a VM, or all regions of a job."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.fields import Count, RegionNameText
from weft.api.regions import AttachmentInfo
from weft.api.route import NODE_ERRORS, REGION_ERRORS, Route
from weft.model.health import Condition

ITEMS_PAGE: Final = 1_000
ITEMS_PAGE_MAX: Final = 65_536
"""All that a cluster can have. Each page costs the coordinator a look at every region."""
LISTED_MAX: Final = 100
"""The parts of an item, and the items and objects at risk on a machine, that are listed."""

ItemKind = Literal["region", "array", "value", "vm", "job"]
ItemOrder = Literal["health", "name", "owner", "size", "age", "last_use"]


class Item(msgspec.Struct, frozen=True, kw_only=True):
    """An item. `name` is the one that its user gave, and `description` a dtype and shape, or a job's command.

    `owner` is the user that created it, as the client reported it. `held_bytes` is what a quota counts. `idle_ms` is
    the time since its last use: 0 while it is attached, and null while that is unknown. `reason` explains a `condition`
    other than `healthy`. `holders` are the first programs that have it attached.
    """

    name: str
    kind: ItemKind
    description: str
    owner: str | None
    created_at: str
    age_ms: int
    idle_ms: int | None
    size_bytes: int
    held_bytes: int
    replicas: int
    condition: Condition
    reason: str
    sealed: bool
    regions: list[str]
    lenders: list[str]
    holders: list[str]
    faults_per_s: float
    bytes_per_s: int


class ItemQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which items to list. `search` is a part of the name, description, owner or condition, in any case.

    The orders begin with the worst health, the first name or owner, the largest, the oldest, and the longest unused.
    `unused_ms` leaves out items whose last use is unknown. A use can stay unnoticed for 65 minutes, so it adds those.
    """

    search: Annotated[str, Meta(max_length=256)] = ""
    user: Annotated[str, Meta(max_length=256)] = ""
    unused_ms: Count = 0
    order: ItemOrder = "health"
    reverse: bool = False
    offset: Count = 0
    limit: Annotated[int, Meta(ge=1, le=ITEMS_PAGE_MAX)] = ITEMS_PAGE


class ItemPage(msgspec.Struct, frozen=True, kw_only=True):
    """A page of the `matching` items, of `total` in the cluster."""

    items: list[Item]
    matching: int
    total: int


class ItemName(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The name of an item."""

    name: RegionNameText


class ReplicaHealth(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that holds a part, or is making a copy of it."""

    node_id: str
    state: Literal["reachable", "unreachable", "unknown", "copying"]


class ItemPart(msgspec.Struct, frozen=True, kw_only=True):
    """An extent of one of an item's regions. A lost one has no `replicas`."""

    region: str
    index: int
    size_bytes: int
    condition: Condition
    replicas: list[ReplicaHealth]


class ItemDetail(msgspec.Struct, frozen=True, kw_only=True):
    """An item, with its attachments, and the first of its `part_count` parts, the worst first."""

    item: Item
    attachments: list[AttachmentInfo]
    parts: list[ItemPart]
    part_count: int


class ItemAtRisk(msgspec.Struct, frozen=True, kw_only=True):
    """An item, and how much of it no other reachable machine has."""

    name: str
    size_bytes: int


class MachineRisk(msgspec.Struct, frozen=True, kw_only=True):
    """What would be lost if a machine failed now, with the first of those items and objects.

    `summary` describes the loss. `verdict` is `unknown` while other machines have not reported yet.
    """

    node_id: str
    verdict: Literal["loses nothing", "loses data", "unknown"]
    summary: str
    item_count: int
    object_count: int
    items: list[ItemAtRisk]
    objects: list[str]


class RiskList(msgspec.Struct, frozen=True, kw_only=True):
    """The machines whose verdict is not `loses nothing`."""

    machines: list[MachineRisk]


ITEMS: Final[tuple[Route, ...]] = (
    Route(
        operation="list_items",
        method="GET",
        path="/items",
        summary="A page of the regions, arrays, shared values, VMs and jobs, with owner, age, last use and health.",
        query=ItemQuery,
        reply=ItemPage,
    ),
    Route(
        operation="show_item",
        method="GET",
        path="/item",
        summary="An item, and where its parts are.",
        query=ItemName,
        reply=ItemDetail,
        errors=REGION_ERRORS,
    ),
    Route(
        operation="list_risks",
        method="GET",
        path="/risks",
        summary="The machines whose failure may lose data.",
        reply=RiskList,
    ),
    Route(
        operation="show_risk",
        method="GET",
        path="/nodes/{node_id}/risk",
        summary="What would be lost if a machine failed now.",
        reply=MachineRisk,
        errors=NODE_ERRORS,
    ),
)
