"""When a node measures the distance to its peers, and when it warns about a slow one."""

from weft.agent.rtt_schedule import MEASURE_AGAIN_S, PeerAddress, Peers
from weft.api.heartbeat import PEERS_REPORTED_MAX
from weft.model.ids import NodeId


def peer(name: str, port: int = 50051) -> PeerAddress:
    return PeerAddress(node_id=NodeId(name), transport="tcp", host="127.0.0.1", port=port)


def test_new_peer_is_measured_at_once_then_periodically() -> None:
    peers = Peers()
    peers.learn([peer("b")])

    assert peers.next_due(100.0) == peer("b")
    peers.measured(peer("b"), 40.0, "fast", 100.0)
    assert peers.next_due(100.0 + MEASURE_AGAIN_S - 1) is None
    assert peers.wait_s(100.0) == MEASURE_AGAIN_S
    assert peers.next_due(100.0 + MEASURE_AGAIN_S) == peer("b")


def test_moved_peer_is_measured_again() -> None:
    peers = Peers()
    peers.learn([peer("b")])
    peers.measured(peer("b"), 40.0, "fast", 100.0)

    assert peers.learn([peer("b", port=50052)]) == ["b"]
    assert peers.next_due(100.0) == peer("b", port=50052)
    assert peers.reports() == []


def test_measurement_of_removed_peer_is_dropped() -> None:
    peers = Peers()
    peers.learn([peer("b")])
    peers.learn([])

    assert peers.measured(peer("b"), 40.0, "slow", 100.0) is None
    assert peers.reports() == []


def test_slow_peer_is_warned_about_once() -> None:
    peers = Peers()
    peers.learn([peer("b")])

    warning = peers.measured(peer("b"), 900.0, "slow", 100.0)
    assert warning is not None
    assert warning.startswith("node b has a round-trip time of 900 us over tcp: ")
    assert "10 Gbit/s" in warning
    assert peers.measured(peer("b"), 950.0, "slow", 200.0) is None


def test_unanswered_measurement_is_retried_later() -> None:
    peers = Peers()
    peers.learn([peer("b"), peer("c")])
    peers.missed(peer("b"), 100.0)

    assert peers.next_due(100.0) == peer("c")
    peers.missed(peer("c"), 101.0)
    assert peers.next_due(102.0) is None


def test_peer_that_answered_last_time_may_be_slow() -> None:
    peers = Peers()
    peers.learn([peer("b")])
    first_ms = peers.timeout_ms(NodeId("b"))
    peers.measured(peer("b"), 40.0, "fast", 100.0)
    reached_ms = peers.timeout_ms(NodeId("b"))
    peers.missed(peer("b"), 130.0)

    assert (first_ms, reached_ms, peers.timeout_ms(NodeId("b"))) == (2_000, 15_000, 2_000)


def test_nodes_of_large_cluster_measure_different_peers() -> None:
    all_peers = [peer(f"n{number}") for number in range(1_000)]
    measured: list[set[str]] = []
    for own_id in ("a", "b"):
        peers = Peers(own_id)
        peers.learn(all_peers)
        while (due := peers.next_due(100.0)) is not None:
            peers.measured(due, 40.0, "fast", 100.0)
        measured.append({str(report.node_id) for report in peers.reports()})
        peers.learn([*all_peers, peer("a-new-one")][1:])
        assert len({str(report.node_id) for report in peers.reports()} & measured[-1]) >= PEERS_REPORTED_MAX - 2
        assert len(peers.addresses) == 1_000
    assert [len(names) for names in measured] == [PEERS_REPORTED_MAX, PEERS_REPORTED_MAX]
    assert len(measured[0] & measured[1]) < PEERS_REPORTED_MAX // 2


def test_failed_peer_is_tried_again_when_list_changes() -> None:
    """It may have started again, as after a power cut, and is told that its firewall keeps others out."""
    peers = Peers()
    peers.learn([peer("b")])
    peers.missed(peer("b"), 100.0, "timed out")
    assert peers.next_due(100.0) is None

    assert peers.learn([peer("b"), peer("c")]) == ["c", "b"]
    peers.measured(peer("c"), 40.0, "fast", 100.0)
    assert peers.next_due(100.0) == peer("b")
