"""Endpoints of nodes: a TCP half and an RDMA half, the preferred one, and a version that grows with each change."""

import pytest

from harness.core import CoreHarness, register_node
from weft.ledger.core.holdings import target_generation
from weft.model.commands import AdmitBeat, RegisterEndpoint
from weft.model.endpoint import EndpointHalf, RdmaHalf, TcpHalf, TransportType
from weft.model.errors import NodeNotFound
from weft.model.ids import Incarnation, NodeId

A, B = NodeId("a"), NodeId("b")
TCP = TcpHalf(address="10.0.0.1", port=50051)
RDMA = RdmaHalf(queue_pair=1, lid=2, gid=bytes(16), packet_sequence=3)


@pytest.mark.parametrize(
    ("halves", "preferred", "tcp", "rdma"),
    [
        ([TCP], TransportType.TCP, TCP, None),
        ([RDMA], TransportType.RDMA, None, RDMA),
        ([TCP, RDMA], TransportType.RDMA, TCP, RDMA),
        ([TCP, RDMA, TCP], TransportType.TCP, TCP, RDMA),
        ([TCP, TCP], TransportType.TCP, TCP, None),
    ],
)
def test_new_half_is_preferred_and_keeps_other_half(
    halves: list[EndpointHalf], preferred: TransportType, tcp: TcpHalf | None, rdma: RdmaHalf | None
) -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    for half in halves:
        core.execute(RegisterEndpoint(node_id=A, half=half))
    endpoint = core.state.endpoints.get(A)
    assert endpoint is not None
    assert (endpoint.preferred, endpoint.tcp, endpoint.rdma) == (preferred, tcp, rdma)
    assert endpoint.version == len(halves)


def test_endpoint_requires_its_node() -> None:
    with pytest.raises(NodeNotFound):
        CoreHarness.with_cluster().execute(RegisterEndpoint(node_id=A, half=TCP))


def test_new_endpoint_changes_target_of_all_nodes() -> None:
    core = CoreHarness.with_cluster(register_node("a"), register_node("b"))
    before = target_generation(core.state, B)
    core.execute(RegisterEndpoint(node_id=A, half=TCP))
    assert target_generation(core.state, B) > before


def heartbeat(core: CoreHarness, incarnation: int) -> None:
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(incarnation)))


def test_restart_removes_rdma_half_and_keeps_tcp() -> None:
    core = CoreHarness.with_cluster(register_node("a"), register_node("b"))
    for half in (TCP, RDMA):
        core.execute(RegisterEndpoint(node_id=A, half=half))
    heartbeat(core, 1)
    endpoint = core.state.endpoints.get(A)
    assert endpoint is not None
    assert endpoint.rdma == RDMA, "the first heartbeat of the same incarnation removes nothing"
    before, generation = endpoint.version, target_generation(core.state, B)
    heartbeat(core, 2)
    endpoint = core.state.endpoints.get(A)
    assert endpoint is not None
    assert (endpoint.preferred, endpoint.tcp, endpoint.rdma) == (TransportType.TCP, TCP, None)
    assert endpoint.version == before + 1
    assert target_generation(core.state, B) > generation, "peers get the change"


def test_restart_removes_endpoint_with_only_rdma() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    heartbeat(core, 1)
    core.execute(RegisterEndpoint(node_id=A, half=RDMA))
    heartbeat(core, 2)
    assert core.state.endpoints.get(A) is None
