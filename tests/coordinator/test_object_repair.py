"""Healing through heartbeats: nodes report their copies, and the answers carry the plan."""

from tests.api_client import ApiClient
from tests.coordinator.stores import (
    ONE,
    StoreNode,
    cluster,
    heartbeat_rounds,
    lose_other_nodes,
    nodes_with_pending_copy,
    register,
    replicas,
    stored,
)


async def test_lost_replica_is_copied_to_another_node(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b", "c", "d", "e")
    await register(client)
    for node in nodes[:3]:
        node.find(ONE, "held")
        await node.send_heartbeat()
    assert client.coordinator.object_repair.plan.is_empty
    dead, *living = nodes
    await lose_other_nodes(client, *living)
    listed = await client.ok("GET", "/objects?under_replicated=1")
    assert [one["hash"] for one in listed["objects"]] == [ONE]
    assert (listed["under_replicated"], listed["healing"]) == (1, 1)
    (copy,) = client.coordinator.object_repair.plan.copies
    assert copy.target in ("d", "e")
    assert set(copy.sources) == {"b", "c"}

    await heartbeat_rounds(client, *living)

    assert await replicas(client) == sorted(["b", "c", copy.target])
    assert (await client.ok("GET", "/objects?under_replicated=1"))["objects"] == []
    before = client.coordinator.writer.state.marks.position
    client.coordinator.object_repair.replan()
    assert client.coordinator.object_repair.plan.is_empty
    assert client.coordinator.writer.state.marks.position == before
    assert dead.node_id not in await replicas(client)


async def test_many_lost_copies_need_several_commands(client: ApiClient) -> None:
    hashes = [f"{number:064x}" for number in range(1, 2_501)]
    (one,) = await cluster(client, "a")
    state = client.coordinator.writer.state
    for start in range(0, len(hashes), 1_000):
        for object_hash in hashes[start : start + 1_000]:
            await register(client, object_hash)
            one.find(object_hash, "held")
        await one.send_heartbeat()
    assert {found.replicas for found in state.objects.values()} == {("a",)}

    one.restart()
    one.held.clear()
    await one.send_heartbeat()
    before = state.marks.position
    await one.send_heartbeat()

    assert {found.replicas for found in state.objects.values()} == {()}
    assert state.marks.position == before + 3


async def test_new_copy_task_answers_waiting_heartbeat(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await register(client, rf=2)
    await nodes[1].send_heartbeat()
    waiting = client.advance_until_done(nodes[1].send_heartbeat(30_000))
    nodes[0].find(ONE, "held")
    await nodes[0].send_heartbeat()
    await waiting
    assert nodes[1].copies() == [ONE]


async def test_plan_generation_grows_over_terms(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    first = nodes[1].plan
    await register(client, rf=2)
    nodes[0].find(ONE, "held")
    await nodes[0].send_heartbeat()
    await nodes[1].send_heartbeat()
    assert nodes[1].plan > first > 2**32


async def test_replica_counts_only_after_its_report(client: ApiClient) -> None:
    nodes = await nodes_with_pending_copy(client)
    assert await replicas(client) == ["a"]
    nodes[1].find(ONE, "failed", error="the disk is slow")
    await nodes[1].send_heartbeat()
    assert await replicas(client) == ["a"]
    assert nodes[1].copies() == [ONE], "a failed copy is retried"
    nodes[1].find(ONE, "held")
    await nodes[1].send_heartbeat()
    assert await replicas(client) == ["a", "b"]


async def test_corrupt_copy_is_removed_and_copied_again(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, *nodes)
    nodes[1].find(ONE, "corrupt")
    await nodes[1].send_heartbeat()
    assert await replicas(client) == ["a"]
    assert nodes[1].copies() == [ONE]
    await heartbeat_rounds(client, *nodes)
    assert await replicas(client) == ["a", "b"]


async def test_report_decides_about_copy_marked_missing(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, *nodes)
    for state, holders in (("held", ["a", "b"]), ("missing", ["a"])):
        await client.ok("POST", "/replica/mark_missing", {"hash": ONE, "node_id": "b"})
        assert await replicas(client) == ["a", "b"], "a good copy is hidden"
        await nodes[1].send_heartbeat()
        assert nodes[1].target["checks"] == [ONE]
        nodes[1].find(ONE, state)
        await nodes[1].send_heartbeat()
        assert await replicas(client) == holders
        assert nodes[1].target["checks"] == []


async def test_copy_marked_healed_is_recorded_after_its_report(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, nodes[0])
    await client.ok("POST", "/replica/mark_healed", {"hash": ONE, "node_id": "b"})
    assert await replicas(client) == ["a"]
    assert client.coordinator.object_repair.plan.is_empty, "the only copy would be deleted as surplus"
    await nodes[1].send_heartbeat()
    assert nodes[1].target["checks"] == [ONE]
    nodes[1].find(ONE, "held")
    await nodes[1].send_heartbeat()
    assert await replicas(client) == ["a", "b"]


async def test_copy_of_offline_node_can_be_marked_missing(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, *nodes)
    await lose_other_nodes(client, nodes[0])
    await client.ok("POST", "/replica/mark_missing", {"hash": ONE, "node_id": "b"})
    assert (await client.ok("GET", f"/object/{ONE}"))["offline"] == []


async def test_source_of_bad_bytes_must_check_its_copy(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await register(client, rf=2)
    nodes[0].find(ONE, "held")
    await nodes[0].send_heartbeat()
    nodes[1].find(ONE, "failed", error="a sent other bytes", doubted=["a"])
    await nodes[1].send_heartbeat()
    await nodes[0].send_heartbeat()
    assert nodes[0].target["checks"] == [ONE]
    nodes[0].find(ONE, "corrupt")
    await nodes[0].send_heartbeat()
    listed = await client.ok("GET", "/objects?absent=1")
    assert [(one["hash"], one["state"]) for one in listed["objects"]] == [(ONE, "absent")]
    assert client.coordinator.object_repair.plan.is_empty


async def test_draining_node_is_source_but_not_replica(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b", "c")
    await register(client, rf=2)
    for node in nodes[:2]:
        node.find(ONE, "held")
        await node.send_heartbeat()
    await client.ok("POST", "/nodes/a/drain")
    await client.coordinator.sweep.run()
    await heartbeat_rounds(client, *nodes)
    assert await replicas(client) == ["a", "b", "c"]


async def test_repeated_task_gets_new_generation(client: ApiClient) -> None:
    nodes = await nodes_with_pending_copy(client)
    before = nodes[1].plan
    nodes[1].find(ONE, "corrupt")
    await nodes[1].send_heartbeat()
    assert nodes[1].copies() == [ONE]
    assert nodes[1].plan > before


async def test_plan_of_restored_log_is_newer_than_lost_ones(client: ApiClient) -> None:
    """Nodes ignore older plans, and a log that was set back to a backup has lost some terms."""
    node = StoreNode(client, "a")
    await client.create_cluster()
    await node.ready()
    lost_terms = 100
    assert node.target["plan"] > lost_terms << 32
