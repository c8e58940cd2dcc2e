"""Objects over HTTP: records, reports of holders, and the nodes that new objects go to."""

from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator
from tests.coordinator.stores import ONE, OTHER, StoreNode, cluster, lose_other_nodes, register, replicas
from weft.ledger.journal import SqliteJournal
from weft.model.errors import JournalFailed


async def test_object_registry_accepts_original_bodies(client: ApiClient) -> None:
    body = {"hash": "abc123def456...", "size": 1048576, "colour": "ignored"}
    assert await client.ok("POST", "/object/register", body) == {"ok": True}
    shown = await client.ok("GET", "/object/abc123def456...")
    assert (shown["hash"], shown["size"], shown["replicas"]) == ("abc123def456...", 1048576, [])
    assert await client.ok("POST", "/object/register", {**body, "size": 7}) == {"ok": True}
    assert (await client.ok("GET", "/object/abc123def456..."))["size"] == 1048576


async def test_replica_marks_work_for_storage_nodes(client: ApiClient) -> None:
    await client.ok("POST", "/register", {"id": "node-1", "zone": "zone-a", "addr": "10.0.0.1:50051"})
    await register(client)
    mark = {"hash": ONE, "node_id": "node-1"}
    assert await client.ok("POST", "/replica/mark_healed", mark) == {"ok": True}
    assert await replicas(client) == ["node-1"]
    assert await client.ok("POST", "/replica/mark_missing", mark) == {"ok": True}
    assert await replicas(client) == []


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "code"),
    [
        ("GET", f"/object/{OTHER}", None, 404, "OBJECT_NOT_FOUND"),
        ("POST", "/replica/mark_healed", {"hash": OTHER, "node_id": "a"}, 404, "OBJECT_NOT_FOUND"),
        ("POST", "/replica/mark_healed", {"hash": ONE, "node_id": "nobody"}, 404, "NODE_NOT_FOUND"),
        ("POST", "/replica/mark_missing", {"hash": OTHER, "node_id": "nobody"}, 200, None),
        ("POST", "/object/register", {"hash": "a b", "size": 1}, 422, "INVALID_FIELD"),
        ("POST", "/object/register", {"hash": ONE, "size": -1}, 422, "INVALID_FIELD"),
        ("POST", "/object/register", {"hash": ONE, "size": 1, "rf": 0}, 422, "INVALID_FIELD"),
        ("GET", f"/objects/{OTHER}/targets", None, 404, "OBJECT_NOT_FOUND"),
        ("GET", f"/objects/{ONE}/targets?without=a%20b", None, 422, "INVALID_FIELD"),
        ("GET", "/objects?limit=0", None, 422, "INVALID_FIELD"),
    ],
)
async def test_invalid_object_request_is_refused(
    client: ApiClient, method: str, path: str, body: Any, status: int, code: str | None
) -> None:
    await cluster(client, "a")
    await register(client)
    answer = await client(method, path, body)
    assert answer.status_code == status
    assert answer.json().get("code") == code


async def test_unknown_object_gives_original_error_text(client: ApiClient) -> None:
    assert (await client("GET", f"/object/{OTHER}")).json()["error"] == "not found"


async def test_sha256_is_case_insensitive(client: ApiClient) -> None:
    await register(client, "AB" * 32)
    assert (await client.ok("GET", f"/object/{'ab' * 32}"))["hash"] == "ab" * 32
    assert (await client.ok("GET", "/objects"))["total"] == 1


async def test_new_node_must_report_full_inventory(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    await register(client)
    node = StoreNode(client, "a", (ONE, OTHER))
    await node.join()
    assert node.inventory != 0
    assert await replicas(client) == []
    await node.send_heartbeat()
    assert await replicas(client) == ["a"], "objects that are not registered are ignored"


async def test_copy_absent_from_inventory_is_missing(client: ApiClient) -> None:
    (node,) = await cluster(client, "a")
    await register(client)
    node.find(ONE, "held")
    await node.send_heartbeat()
    assert await replicas(client) == ["a"]
    node.restart()
    node.held, node.inventory, node.reported_inventory, node.plan = {}, 0, 0, 0
    await node.send_heartbeat()
    assert await replicas(client) == ["a"], "the node has reported nothing yet"
    await node.send_heartbeat()
    await node.send_heartbeat()
    assert await replicas(client) == []


async def test_missing_copy_is_recorded_after_journal_failure(client: ApiClient) -> None:
    (node,) = await cluster(client, "a")
    await register(client)
    node.find(ONE, "held")
    await node.send_heartbeat()
    node.restart()
    node.held, node.inventory, node.reported_inventory, node.plan = {}, 0, 0, 0
    await node.send_heartbeat()
    node.inventory = node.target["inventory"]
    append = client.coordinator._journal.append
    client.coordinator._journal.append = fail
    assert (await client("POST", "/nodes/a/beat", node.heartbeat_body())).status_code == 503
    client.coordinator._journal.append = append
    await node.send_heartbeat()
    assert await replicas(client) == []


async def fail(*_: object) -> None:
    raise JournalFailed("the disk reports an error", path="a test's")


async def test_put_targets_storage_nodes_except_refused_ones(client: ApiClient) -> None:
    await cluster(client, "a", "b", "c")
    await client.ok("POST", "/register", {"id": "cellar", "zone": "z", "addr": "10.0.0.1:1", "capacity_gb": 9_000})
    await register(client)
    assert set((await client.ok("GET", f"/objects/{ONE}/targets"))["targets"]) == {"a", "b", "c"}
    assert set((await client.ok("GET", f"/objects/{ONE}/targets?without=a,b"))["targets"]) == {"c"}


async def test_unavailable_storage_nodes_are_named_with_reason(client: ApiClient) -> None:
    nodes = await cluster(client, "a", "b", "c", "d")
    storeless = FakeLender(client, "no-store")
    await storeless.join()
    await client.ok("POST", "/nodes", node_body("stranger"))
    await register(client, rf=4)
    path = f"/objects/{ONE}/targets"
    answer = await client.ok("GET", path)
    assert (sorted(answer["targets"]), answer["passed_over"]) == (["a", "b", "c", "d"], {})
    await lose_other_nodes(client, nodes[0], nodes[2], storeless)
    await client.ok("POST", "/nodes/c/drain")
    answer = await client.ok("GET", path)
    assert answer["targets"] == ["a"]
    assert answer["passed_over"] == {"b": "it is offline", "d": "it is offline"}
    nodes[3].restart()
    nodes[3].inventory = 0
    await nodes[3].send_heartbeat()
    answer = await client.ok("GET", f"{path}?without=a")
    assert answer["targets"] == []
    assert answer["passed_over"] == {"b": "it is offline", "d": "it has not listed its objects yet"}


async def test_restarted_node_counts_although_its_first_heartbeat_names_no_store(client: ApiClient) -> None:
    stays, restarted = await cluster(client, "a", "b")
    restarted.restart()
    first = restarted.heartbeat_body()
    del first["observations"]["store"]
    await client.ok("POST", "/nodes/b/beat", first)
    await restarted.send_heartbeat()
    await register(client, rf=2)
    await lose_other_nodes(client, stays)
    assert (await client.ok("GET", f"/objects/{ONE}/targets"))["passed_over"] == {"b": "it is offline"}


async def test_objects_are_listed_in_pages_by_hash(client: ApiClient) -> None:
    names = sorted(f"{number:064x}" for number in range(7))
    for name in reversed(names):
        await register(client, name)
    seen: list[str] = []
    after: str | None = ""
    while after is not None:
        page = await client.ok("GET", f"/objects?limit=3&after={after}")
        seen += [one["hash"] for one in page["objects"]]
        after = page["next"]
    assert seen == names
    assert (page["total"], page["absent"], page["under_replicated"]) == (7, 7, 0)


async def test_under_replicated_and_absent_objects_are_listed_apart(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    for one in (ONE, OTHER):
        await register(client, one, rf=2)
    for node in (StoreNode(client, "a", (ONE,)), StoreNode(client, "b")):
        await node.ready()

    async def listed(query: str) -> list[str]:
        return [one["hash"] for one in (await client.ok("GET", f"/objects?{query}"))["objects"]]

    assert await listed("absent=1") == [OTHER]
    assert await listed("under_replicated=1") == [ONE]
    assert await listed("under_replicated=1&absent=1") == [ONE, OTHER]
    assert [copy.object_hash for copy in client.coordinator.object_repair.plan.copies] == [ONE]


async def test_objects_survive_restart(tmp_path: Any) -> None:
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        (node,) = await cluster(client, "a")
        await register(client)
        node.find(ONE, "held")
        await node.send_heartbeat()
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        shown = await client.ok("GET", f"/object/{ONE}")
        assert (shown["size"], shown["replicas"], shown["rf"]) == (1_048_576, ["a"], 3)


async def test_node_without_store_gets_no_object_tasks(client: ApiClient, lender: FakeLender) -> None:
    assert (await lender.send_heartbeat())["store"] is None
