"""The roster keeps one ring for each version of the membership, and the reason why a node is excluded."""

from pathlib import Path

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator
from weft.coordinator.liveness.placement_nodes import DRAINING, OFFLINE, Roster
from weft.ledger.core.hash_ring import Ring, describe_member
from weft.ledger.core.silent_nodes import NODE_LOST_MS
from weft.ledger.journal import SqliteJournal
from weft.model.constants import RING_UNIT_GB
from weft.model.ids import NodeId

KEYS = [f"k{index}" for index in range(30)]


def roster_of(client: ApiClient) -> Roster:
    return client.coordinator._roster


def rebuilt_ring(client: ApiClient) -> Ring:
    nodes = client.coordinator.writer.state.nodes.values()
    return Ring.of(describe_member(node, RING_UNIT_GB) for node in nodes)


async def join(client: ApiClient, *node_ids: int) -> None:
    for node_id in node_ids:
        await client.ok("POST", "/nodes", node_body(node_id, status="active"))


async def test_ring_is_rebuilt_only_when_membership_changes(client: ApiClient, lender: FakeLender) -> None:
    ring = roster_of(client).ring
    await lender.send_heartbeat()
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": 1})
    await client.ok("GET", "/placement/k")
    assert roster_of(client).ring is ring, "heartbeats and regions do not change the membership"
    await join(client, 1)
    assert roster_of(client).ring is not ring


async def test_incremental_ring_equals_rebuilt_ring(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    await join(client, *range(40))
    assert len(roster_of(client).ring) == 40
    await join(client, 40)
    await client.ok("DELETE", "/nodes/7")
    await client.ok("POST", "/register", {"id": "8", "zone": "z", "addr": "10.0.0.1:1", "capacity_gb": 500})
    ring, fresh = roster_of(client).ring, rebuilt_ring(client)
    assert ring.members() == fresh.members()
    assert [ring.place(key, 3) for key in KEYS] == [fresh.place(key, 3) for key in KEYS]
    await client.ok("DELETE", "/cluster")
    assert len(roster_of(client).ring) == 0


async def test_restarted_coordinator_places_keys_alike(tmp_path: Path) -> None:
    rings: list[list[list[NodeId]]] = []
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        await join(client, *range(12))
        await client.ok("DELETE", "/nodes/3")
        rings.append([roster_of(client).ring.place(key, 3) for key in KEYS])
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        rings.append([roster_of(client).ring.place(key, 3) for key in KEYS])
    assert rings[0] == rings[1]


async def test_excluded_nodes_have_reason_and_stay_drained(client: ApiClient) -> None:
    lender, *others = lenders = [FakeLender(client, name) for name in "abcdef"]
    await client.create_cluster(*lenders)
    assert roster_of(client).aside() == {}
    await client.ok("POST", "/nodes/b/drain")
    client.clock.advance(NODE_LOST_MS + 1)
    for one in others:
        await one.send_heartbeat()
    await client.coordinator.sweep.run()
    assert roster_of(client).aside() == {"a": OFFLINE, "b": DRAINING}
    await lender.send_heartbeat()
    assert roster_of(client).aside() == {"b": DRAINING}


async def test_new_roster_knows_draining_nodes(client: ApiClient) -> None:
    await client.create_cluster(FakeLender(client, "a"))
    await client.ok("POST", "/nodes/a/drain")
    again = Roster(client.coordinator._beats.verdict)
    again.initialize(client.coordinator.writer.state)
    assert again.aside() == {"a": DRAINING}
    assert again.ring.members() == roster_of(client).ring.members()
