"""The endpoints of nodes: the addresses at which their memory is reached."""

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.errors import Family
from weft.api.fields import Count, Port, Text
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.commands import RegisterEndpoint
from weft.model.endpoint import (
    LID_MAX,
    QUEUE_PAIR_MAX,
    SEQUENCE_MAX,
    Endpoint,
    EndpointHalf,
    RdmaHalf,
    TcpHalf,
    format_gid,
    parse_gid,
)
from weft.model.errors import InvalidField
from weft.model.ids import NodeId


class EndpointBody(msgspec.Struct, frozen=True, kw_only=True):
    """One half of a node's endpoint. `transport_type` says which one; the fields of the other half are ignored."""

    transport_type: Literal["tcp", "rdma"]
    tcp_addr: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    tcp_port: Port | None = None
    rdma_qpn: Annotated[int, Meta(ge=0, le=QUEUE_PAIR_MAX)] | None = None
    rdma_lid: Annotated[int, Meta(ge=0, le=LID_MAX)] | None = None
    rdma_gid: Annotated[str, Meta(max_length=64)] | None = None
    rdma_psn: Annotated[int, Meta(ge=0, le=SEQUENCE_MAX)] | None = None


class EndpointRegisteredBody(msgspec.Struct, frozen=True, kw_only=True):
    """The endpoint was registered."""

    status: Literal["registered"] = "registered"
    node_id: str | int
    transport_type: Literal["tcp", "rdma"]


class EndpointInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node's endpoint: the preferred transport and the registered halves. `version` grows with each registration."""

    transport_type: Literal["tcp", "rdma"]
    tcp_addr: str | None
    tcp_port: int | None
    rdma_qpn: int | None
    rdma_lid: int | None
    rdma_gid: str | None
    rdma_psn: int | None
    version: int


class EndpointsQuery(msgspec.Struct, frozen=True, kw_only=True):
    """The `version` and `source` of an earlier answer, to get only the changes since then. Begin with `since=0`."""

    since: Count | None = None
    source: Text = ""


class EndpointList(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The endpoints by node id. If changes were requested, `version` and `source` are for the next request.

    If `since` is set, these are only the endpoints that changed after that version, and `removed` are the removed ones.
    Otherwise they are all endpoints, even if changes were requested: a coordinator only knows the changes since its own
    start, and `source` identifies that start.
    """

    cluster_name: str
    endpoints: dict[str, EndpointInfo]
    version: int = 0
    source: str = ""
    since: int = 0
    removed: list[str] = []


def endpoint_to_command(node_id: NodeId, body: EndpointBody) -> RegisterEndpoint:
    """Convert a request to register an endpoint to its command."""
    return RegisterEndpoint(node_id=node_id, half=to_half(body))


def endpoint_to_body(endpoint: Endpoint) -> EndpointInfo:
    """Convert an endpoint to the cluster API's JSON, with all registered halves."""
    tcp, rdma = endpoint.tcp, endpoint.rdma
    return EndpointInfo(
        transport_type=endpoint.preferred.value,
        tcp_addr=tcp.address if tcp is not None else None,
        tcp_port=tcp.port if tcp is not None else None,
        rdma_qpn=rdma.queue_pair if rdma is not None else None,
        rdma_lid=rdma.lid if rdma is not None else None,
        rdma_gid=format_gid(rdma.gid) if rdma is not None else None,
        rdma_psn=rdma.packet_sequence if rdma is not None else None,
        version=endpoint.version,
    )


def to_half(body: EndpointBody) -> EndpointHalf:
    """Convert the half that the body names. Raises `InvalidField` if one of its fields is missing."""

    def needed(field: str) -> Any:
        if (value := getattr(body, field)) is None:
            raise InvalidField(f"an endpoint of type {body.transport_type} needs {field}", field=field)
        return value

    if body.transport_type == "tcp":
        return TcpHalf(address=needed("tcp_addr"), port=needed("tcp_port"))
    queue_pair, lid, gid, packet_sequence = map(needed, ("rdma_qpn", "rdma_lid", "rdma_gid", "rdma_psn"))
    return RdmaHalf(queue_pair=queue_pair, lid=lid, gid=parse_gid(gid), packet_sequence=packet_sequence)


ENDPOINTS: Final[tuple[Route, ...]] = (
    Route(
        operation="register_endpoint",
        method="POST",
        path="/nodes/{node_id}/endpoint",
        summary="Register one half of a node's endpoint, which replaces that half and becomes the preferred one.",
        family=Family.CLUSTER,
        status=201,
        body=EndpointBody,
        reply=EndpointRegisteredBody,
        errors=(*NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="show_endpoint",
        method="GET",
        path="/nodes/{node_id}/endpoint",
        summary="A node's endpoint.",
        family=Family.CLUSTER,
        reply=EndpointInfo,
        errors=(*NODE_ERRORS, errors.EndpointNotFound),
    ),
    Route(
        operation="list_endpoints",
        method="GET",
        path="/endpoints",
        summary="The endpoints of all nodes; with since, only those that changed since an earlier response.",
        family=Family.CLUSTER,
        query=EndpointsQuery,
        reply=EndpointList,
        errors=(errors.ClusterNotFound,),
    ),
)
