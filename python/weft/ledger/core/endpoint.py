"""Endpoints: a node registers its TCP or its RDMA half, which replaces that half and makes it the preferred one."""

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import mark_endpoints_changed
from weft.ledger.core.node import existing_node
from weft.ledger.core.state import Draft, View
from weft.model.commands import RegisterEndpoint
from weft.model.endpoint import Endpoint, TcpHalf, TransportType
from weft.model.errors import EndpointNotFound
from weft.model.events import EndpointRegistered, Event
from weft.model.ids import NodeId


def existing_endpoint(view: View, node_id: NodeId) -> Endpoint:
    """The endpoint. Raises an error that says whether the cluster, the node or the endpoint is missing."""
    existing_node(view, node_id)
    endpoint = view.endpoints.get(node_id)
    if endpoint is None:
        raise EndpointNotFound(f"No endpoint registered for node {node_id}", node_id=node_id)
    return endpoint


def decide_register_endpoint(view: View, command: RegisterEndpoint, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Register one half of a node's endpoint.

    Registering the same half again is an event too: peers must greet a node again that restarted at its old address.
    """
    existing_node(view, command.node_id)
    return (EndpointRegistered(node_id=command.node_id, half=command.half),)


def apply_endpoint_registered(draft: Draft, event: EndpointRegistered) -> None:
    """Replace one half and prefer it, and have every node learn of the change."""
    endpoint = draft.endpoints.get(event.node_id) or _NO_ENDPOINT
    half, preferred = event.half, TransportType.TCP
    tcp, rdma = endpoint.tcp, endpoint.rdma
    if isinstance(half, TcpHalf):
        tcp = half
    else:
        rdma, preferred = half, TransportType.RDMA
    draft.endpoints.put(
        event.node_id,
        Endpoint(
            node_id=event.node_id,
            preferred=preferred,
            tcp=tcp,
            rdma=rdma,
            version=endpoint.version + 1,
        ),
    )
    mark_endpoints_changed(draft)


class _NoEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The endpoint of a node that has registered none."""

    tcp: None = None
    rdma: None = None
    version: int = 0


_NO_ENDPOINT = _NoEndpoint()
