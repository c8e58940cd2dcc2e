"""Deleted objects vanish from all reads at once, and each holder deletes its copy after its next heartbeat."""

from typing import Any

import pytest

from tests.api_client import ApiClient, running_coordinator
from tests.coordinator.stores import (
    ONE,
    OTHER,
    StoreNode,
    cluster,
    heartbeat_rounds,
    nodes_with_pending_copy,
    register,
    replicas,
    stored,
)
from weft.ledger.journal import SqliteJournal


async def test_deleted_object_vanishes_and_holders_drop_it(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, *nodes)
    await stored(client, *nodes, object_hash=OTHER)
    waiting = client.advance_until_done(nodes[1].send_heartbeat(30_000))
    assert await client.ok("DELETE", f"/object/{ONE}") == {"ok": True}
    await waiting
    assert nodes[1].target["drops"] == [ONE]
    for path in (f"/object/{ONE}", f"/objects/{ONE}/targets"):
        assert (await client("GET", path)).json()["code"] == "OBJECT_NOT_FOUND"
    listed = await client.ok("GET", "/objects")
    assert [one["hash"] for one in listed["objects"]] == [OTHER]
    assert (listed["total"], listed["deleting"], listed["under_replicated"], listed["absent"]) == (1, 1, 0, 0)
    assert "weft_objects_deleting 1" in (await client("GET", "/metrics", accept="text/plain")).text
    await heartbeat_rounds(client, *nodes)
    assert [node.held for node in nodes] == [{OTHER: None}] * 2
    assert (await client.ok("GET", "/objects"))["deleting"] == 0
    assert client.coordinator.object_repair.plan.is_empty


async def test_delete_can_be_retried(client: ApiClient) -> None:
    nodes = await cluster(client, "a")
    await stored(client, *nodes)
    path = f"/object/{ONE}"
    assert (await client("DELETE", path, weft_request_id="once")).status_code == 200
    assert (await client("DELETE", path)).status_code == 200, "the deletion is under way"
    await heartbeat_rounds(client, *nodes)
    assert (await client("DELETE", path, weft_request_id="once")).status_code == 200, "the first request's answer"
    assert (await client("DELETE", path)).json()["code"] == "OBJECT_NOT_FOUND"


@pytest.mark.parametrize("deleted", ["before", "after"])
async def test_removed_holder_drops_deleted_object_on_return(client: ApiClient, deleted: str) -> None:
    nodes = await cluster(client, "a", "b")
    await stored(client, *nodes)
    await stored(client, *nodes, object_hash=OTHER)
    if deleted == "before":
        await client.ok("DELETE", f"/object/{ONE}")
    await client("DELETE", "/nodes/b")
    if deleted == "after":
        await client.ok("DELETE", f"/object/{ONE}")
    await heartbeat_rounds(client, nodes[0])
    listed = await client.ok("GET", "/objects")
    assert (listed["total"], listed["deleting"]) == (1, 1)
    assert client.coordinator.object_repair.plan.is_empty
    back = StoreNode(client, "b", tuple(nodes[1].held))
    await back.ready()
    await heartbeat_rounds(client, nodes[0], back)
    assert back.held == {OTHER: None}
    assert (await client.ok("GET", "/objects"))["deleting"] == 0
    assert await replicas(client, OTHER) == ["a", "b"]


async def test_copy_in_progress_of_deleted_object_is_dropped(client: ApiClient) -> None:
    nodes = await nodes_with_pending_copy(client)
    await client.ok("DELETE", f"/object/{ONE}")
    await heartbeat_rounds(client, nodes[0])
    assert (await client.ok("GET", "/objects"))["deleting"] == 0, "the coordinator knows of no copy"
    nodes[1].find(ONE, "held")
    await nodes[1].send_heartbeat()
    assert nodes[1].target["drops"] == [ONE], "a copy that arrives late is dropped too"
    nodes[1].find(ONE, "dropped")
    await nodes[1].send_heartbeat()
    assert nodes[1].target["drops"] == []


async def test_reregistration_waits_until_holders_dropped_object(client: ApiClient) -> None:
    nodes = await cluster(client, "a")
    await stored(client, *nodes)
    await client.ok("DELETE", f"/object/{ONE}")
    answer = await client("POST", "/object/register", {"hash": ONE, "size": 1_048_576})
    assert (answer.status_code, answer.json()["code"], answer.json()["temporary"]) == (
        409,
        "OBJECT_BEING_DELETED",
        True,
    )
    await heartbeat_rounds(client, *nodes)
    await register(client)
    assert await replicas(client) == []


async def test_deletion_survives_restart(tmp_path: Any) -> None:
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await stored(client, *await cluster(client, "a"))
        await client.ok("DELETE", f"/object/{ONE}")
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        node = StoreNode(client, "a", (ONE,))
        assert (await client.ok("GET", "/objects"))["deleting"] == 1
        await heartbeat_rounds(client, node)
        assert node.held == {}
        assert (await client.ok("GET", "/objects"))["deleting"] == 0
