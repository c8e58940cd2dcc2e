"""Objects and their copies. The storage API's routes ignore unknown fields; Weft's refuse them."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.errors import Family
from weft.api.fields import Count, NodeIdNumber, NodeIdText, ObjectHashText, WaitMs
from weft.api.nodes import Done
from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.object import REPLICA_COUNT, REPLICA_COUNT_MAX

OBJECT_LIST_MAX: Final = 1_000
"""Objects on one page of the list."""
ObjectState = Literal["healthy", "under_replicated", "absent"]


class ObjectBody(msgspec.Struct, frozen=True, kw_only=True):
    """An object to register. `rf`, the wanted number of copies, is a Weft extension."""

    hash: ObjectHashText
    size: Count
    rf: Annotated[int, Meta(ge=1, le=REPLICA_COUNT_MAX)] = REPLICA_COUNT


class UploadBody(ObjectBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An object to register and upload."""


class ReplicaBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node's copy of an object."""

    hash: ObjectHashText
    node_id: NodeIdNumber | NodeIdText


class ObjectInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An object. `replicas` are online nodes with a copy, and `offline` are offline nodes with a copy.

    The first three fields are the storage API's, the others are Weft extensions. An object is *absent* if no online
    node has a copy, and *under_replicated* if it has fewer copies than it should and could have.
    """

    hash: str
    size: int
    replicas: list[str]
    rf: int
    state: ObjectState
    offline: list[str]


class ObjectsQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Return `limit` objects after the hash `after`: all, those with too few copies, or those with none."""

    under_replicated: bool = False
    absent: bool = False
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=OBJECT_LIST_MAX)] = OBJECT_LIST_MAX


class ObjectList(msgspec.Struct, frozen=True, kw_only=True):
    """Objects in order of hash, with total counts. `next` is the `after` of the next page, None on the last one.

    `healing` is the number of copies planned now, `stores` the number of online nodes that accept copies, and
    `deleting` the number of deleted objects, which are not listed, that still use space on a node. The stores together
    have `free_bytes` of free space, and use `used_bytes`.
    """

    objects: list[ObjectInfo]
    next: str | None
    total: int
    under_replicated: int
    absent: int
    deleting: int
    healing: int
    stores: int
    free_bytes: int = 0
    used_bytes: int = 0


class TargetsQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Nodes to leave out, separated by commas, because they have refused the object before."""

    without: str = ""


NOT_LISTED_YET: Final = "it has not listed its objects yet"
"""A reason in `passed_over` that ends with the node's next heartbeats, after it or the coordinator has started."""


class ObjectTargets(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that should store an object, in order of preference. Some may have it already.

    If there are fewer than wanted, `passed_over` lists further nodes that cannot take it now, with the reasons. So a
    client can tell a small cluster from one that has lost nodes.
    """

    hash: str
    targets: list[str]
    passed_over: dict[str, str] = {}


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """A registered object before its upload, and the nodes that should store it."""

    object: ObjectInfo
    targets: ObjectTargets


class HoldersQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Wait for up to `wait_ms` until these nodes, separated by commas, have reported a copy."""

    nodes: str = ""
    wait_ms: WaitMs = 0


OBJECTS: Final[tuple[Route, ...]] = (
    Route(
        operation="register_object",
        method="POST",
        path="/object/register",
        summary="Register an object. Only the first registration of a hash has an effect.",
        family=Family.STORAGE,
        body=ObjectBody,
        reply=Done,
        errors=(errors.ObjectBeingDeleted, *WRITE_ERRORS),
    ),
    Route(
        operation="delete_object",
        method="DELETE",
        path="/object/{hash}",
        summary="Delete an object. Its holders delete their copies after their next heartbeats.",
        family=Family.STORAGE,
        reply=Done,
        errors=(errors.ObjectNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="show_object",
        method="GET",
        path="/object/{hash}",
        summary="An object, and the nodes that have a copy.",
        family=Family.STORAGE,
        reply=ObjectInfo,
        errors=(errors.ObjectNotFound,),
    ),
    Route(
        operation="mark_replica_missing",
        method="POST",
        path="/replica/mark_missing",
        summary="Report that a node does not have a copy. Has no effect if none is recorded.",
        family=Family.STORAGE,
        body=ReplicaBody,
        reply=Done,
        errors=WRITE_ERRORS,
    ),
    Route(
        operation="mark_replica_healed",
        method="POST",
        path="/replica/mark_healed",
        summary="Report that a node has a copy.",
        family=Family.STORAGE,
        body=ReplicaBody,
        reply=Done,
        errors=(errors.ObjectNotFound, errors.NodeNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="list_objects",
        method="GET",
        path="/objects",
        summary="Objects sorted by hash: all, under-replicated ones, or those with no copy.",
        query=ObjectsQuery,
        reply=ObjectList,
    ),
    Route(
        operation="begin_upload",
        method="POST",
        path="/objects",
        summary="Register an object, and return the nodes that should store it.",
        body=UploadBody,
        reply=Upload,
        errors=(errors.ObjectBeingDeleted, errors.ObjectNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="show_object_holders",
        method="GET",
        path="/objects/{hash}/holders",
        summary="An object and its holders. With wait_ms, waits until the given nodes have reported a copy.",
        query=HoldersQuery,
        reply=ObjectInfo,
        errors=(errors.ObjectNotFound, errors.NotTheWriter),
    ),
    Route(
        operation="show_object_targets",
        method="GET",
        path="/objects/{hash}/targets",
        summary="The nodes that should store an object.",
        query=TargetsQuery,
        reply=ObjectTargets,
        errors=(errors.ObjectNotFound, errors.NotTheWriter),
    ),
)
