"""The advice for a node that others cannot reach follows from their error."""

import pytest

from weft.agent.rtt_probe import _reason
from weft.api.heartbeat import UnreachablePeer
from weft.coordinator.liveness.firewall_advice import describe
from weft.model.errors import CertificateRefused, TlsMismatch, Unreachable, WeftError, WrongSecret
from weft.model.ids import NodeId


@pytest.mark.parametrize("kind", [Unreachable, CertificateRefused, TlsMismatch, WrongSecret])
def test_failed_handshake_is_no_firewall_problem(kind: type[WeftError]) -> None:
    ada, bob = NodeId("ada"), NodeId("bob")
    failure = UnreachablePeer(node_id=bob, address="10.0.0.2:50051", error=_reason(kind("bob said no")))
    advice = describe({(ada, bob): failure}, frozenset({ada}), frozenset())
    assert ["firewall" in advice[node] for node in (ada, bob)] == [kind is Unreachable] * 2
