"""What the coordinator concludes about a node that was killed, and about one whose news the log refuses."""

import json
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from tests.simulation.borrower import Borrower
from tests.simulation.region_use import Contents
from weft.model.ids import NodeId
from weft.testing import Cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    made = Cluster(1, agents=3)
    made.start()
    assert made.loop.run_until(lambda: len(made.online()) == 3, 30)
    yield made
    made.close()


def totals(cluster: Cluster) -> Any:
    assert cluster.host.coordinator is not None
    overview = cluster.host.coordinator._overview
    overview._make()
    return json.loads(overview._lists["cluster"])


def test_killed_node_is_no_firewall_problem_and_lends_nothing(cluster: Cluster) -> None:
    Borrower(cluster, "p", Contents()).put(4096, 3)
    cluster.loop.run_for(10)
    before = totals(cluster)
    assert (before["objects"], before["objects_short"]) == (1, 0)
    cluster.machines["n1"].kill()
    advice = set[str]()
    for _ in range(200):
        cluster.loop.run_for(0.25)
        assert cluster.host.coordinator is not None
        advice.update(cluster.host.coordinator._reachability.troubles.values())
    assert advice
    assert [line for line in advice if "firewall" in line] == []
    after = totals(cluster)
    assert (after["objects_short"], after["lent_bytes"]) == (1, before["lent_bytes"] * 2 // 3)


def test_node_stays_online_while_the_log_refuses_its_new_offer(cluster: Cluster) -> None:
    state = cluster.host.state
    assert state is not None
    node = state.nodes.rows[NodeId("n1")]
    # The node's next heartbeats differ from the log, as after its owner took memory back.
    cluster.host.disk.refuses.rng = 1.0
    cluster.host.disk._random.random = lambda: 0.99  # A refused append stores nothing.
    state.nodes.rows[node.node_id] = msgspec.structs.replace(node, lend_bytes=node.lend_bytes * 2)
    for _ in range(90):
        cluster.loop.run_for(1)
        assert "n1" in cluster.online()
    assert cluster.host.disk.refuses.struck_count > 5
