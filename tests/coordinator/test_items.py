"""Items, their last use, and the one judgement of health."""

from urllib.parse import urlencode

import pytest

from tests.api_client import FakeLender, node_body, running_coordinator, tcp_endpoint
from tests.coordinator.test_follower_health import SharedJournal, start_coordinator
from tests.coordinator.test_trouble_metrics import scrape
from weft.coordinator.handlers.overview import OVERVIEW_MS
from weft.ledger.journal import SqliteJournal
from weft.model.array import ArrayDescription
from weft.model.stripes import STRIPE_BYTES

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
OBJECT = "ab" * 32
ARRAY = {"label": "uint8", "shape": [8], "descr": "'|u1'"}
ARRAY_BYTES = len(ArrayDescription(label="uint8", shape=(8,), descr="'|u1'").header()) + 8


async def create(client, lenders, name, user="ada", **fields):
    body = {"name": name, "size_bytes": STRIPE_BYTES, "replicas": 1} | fields
    await client.ok("POST", "/regions", body, weft_actor=f"{user}@host")
    for lender in lenders:
        await lender.report_extents()


async def pool_of(client, *names):
    lenders = [FakeLender(client, name) for name in names]
    await client.create_cluster(*lenders)
    return lenders


async def store(client, object_hash, *holders):
    await client.ok("POST", "/object/register", {"hash": object_hash, "size": 1})
    for node_id in holders:
        await client.ok("POST", "/replica/mark_healed", {"hash": object_hash, "node_id": node_id})


async def items(client, query=""):
    return {item["name"]: item for item in (await client.ok("GET", f"/items?{query}"))["items"]}


async def verdicts(client):
    return {risk["node_id"]: risk["verdict"] for risk in (await client.ok("GET", "/risks"))["machines"]}


async def condition_of_x(client):
    """What every view says."""
    client.clock.advance(OVERVIEW_MS)
    condition = (await items(client))["x"]["condition"]
    assert (await client.ok("GET", "/regions/x")).get("condition", "unknown") == condition
    assert (await client.ok("GET", "/item?name=x"))["parts"][0]["condition"] == condition
    overview = await client.ok("GET", "/overview")
    assert [row["condition"] for row in overview["regions"]] == [condition]
    assert any("1 region" in one for one in overview["cluster"]["troubles"]) == (condition != "healthy")
    gauges, names = await scrape(client), {"damaged": "lost"}
    raised = [name for name in ("damaged", "unreachable", "degraded", "unknown") if gauges[f"weft_regions_{name}"]]
    assert [names.get(name, name) for name in raised] == [condition] * (condition != "healthy")
    return condition


def reconnect(client, *lenders):
    for lender in lenders:
        lender.client = client


async def test_all_views_agree_while_lenders_fail(client):
    a, b = await pool_of(client, "a", "b")
    await create(client, (a, b), "x", replicas=2)
    assert (await condition_of_x(client), await verdicts(client)) == ("healthy", {})
    client.clock.advance(11_000)
    await a.send_heartbeat()
    assert (await condition_of_x(client), await verdicts(client)) == ("degraded", {"a": "loses data"})
    client.clock.advance(11_000)
    assert await condition_of_x(client) == "unreachable"
    await a.send_heartbeat()
    b.restart()
    await b.send_heartbeat()
    assert await condition_of_x(client) == "degraded"
    assert (await items(client))["x"]["reason"].startswith("a part has 1 of 2 replicas")
    a.restart()
    await a.send_heartbeat()
    assert (await condition_of_x(client), await verdicts(client)) == ("lost", {})
    assert (await client.ok("GET", "/item?name=x"))["parts"][0]["replicas"] == []


async def test_nothing_is_healthy_after_a_restart_until_its_lenders_have_reported(tmp_path):
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        a, b = await pool_of(client, "a", "b")
        await create(client, (a, b), "x", replicas=2)
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        reconnect(client, a, b)
        assert (await condition_of_x(client), await verdicts(client)) == ("unknown", {"a": "unknown", "b": "unknown"})
        await a.send_heartbeat()
        assert (await condition_of_x(client), await verdicts(client)) == ("unknown", {"a": "unknown"})
        assert 'weft_node_up{node_id="b"}' not in await scrape(client)
        overview = await client.ok("GET", "/overview")
        assert {node["id"]: node["status"] for node in overview["nodes"]} == {"a": "online", "b": "unknown"}
        assert overview["cluster"]["nodes_online"] == 1
        await b.send_heartbeat()
        assert (await condition_of_x(client), await verdicts(client)) == ("healthy", {})


async def test_follower_knows_neither_health_nor_last_use():
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer, start_coordinator(journal, "other") as follower:
        await create(writer, await pool_of(writer, "a", "b"), "x", replicas=2)
        await follower.ok("GET", f"/health?at_least={await journal.tail()}")
        item = (await items(follower))["x"]
        assert (item["condition"], item["idle_ms"], item["owner"]) == ("unknown", None, "ada")
        assert await verdicts(follower) == {"a": "unknown", "b": "unknown"}


async def test_machine_with_the_only_reachable_copy_of_an_object_is_at_risk(client):
    a, _ = await pool_of(client, "a", "b")
    await client.ok("POST", "/object/register", {"hash": OBJECT, "size": 1})
    await client.ok("POST", "/replica/mark_healed", {"hash": OBJECT, "node_id": "a"})
    risk = await client.ok("GET", "/nodes/a/risk")
    assert (risk["summary"], risk["objects"]) == ("If a fails, the cluster loses 1 object.", [OBJECT])
    assert (await client.ok("GET", "/nodes/b/risk"))["verdict"] == "loses nothing"
    await client.ok("POST", "/replica/mark_healed", {"hash": OBJECT, "node_id": "b"})
    assert await verdicts(client) == {}
    client.clock.advance(11_000)
    await a.send_heartbeat()
    assert await verdicts(client) == {"a": "loses data"}
    assert (await client.ok("GET", "/nodes/a/memory"))["objects_alone"] == 1


async def test_job_is_one_item_and_an_array_is_no_vm(client):
    lenders, job = await pool_of(client, "a"), "run/sort-17-0123abcd"
    for name in (f"{job}/1", f"{job}/2"):
        await create(client, lenders, name, "bob", temporary=True)
    await create(client, lenders, "guest/list", size_bytes=ARRAY_BYTES, array=ARRAY)
    await create(client, lenders, "guest/vm")
    found = await items(client)
    assert {name: item["kind"] for name, item in found.items()} == {job: "job", "guest/list": "array", "guest/vm": "vm"}
    assert (found[job]["size_bytes"], found[job]["owner"]) == (2 * STRIPE_BYTES, "bob")
    assert (await client.ok("GET", f"/item?name={job}"))["item"]["regions"] == [f"{job}/1", f"{job}/2"]
    assert (await client.ok("GET", f"/item?name={job}/2"))["item"]["regions"] == [f"{job}/2"]
    assert (await client.ok("GET", "/nodes/a/risk"))["items"][0] == {"name": job, "size_bytes": 2 * STRIPE_BYTES}


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("order=name", ["A1", "a", "b"]),
        ("order=size", ["b", "A1", "a"]),
        ("order=age&reverse=true", ["A1", "a", "b"]),
        ("order=name&offset=1&limit=1", ["a"]),
        ("search=+a+&user=eve", ["a", "A1"]),
        ("search=BOB", ["b"]),
    ],
)
async def test_items_are_searched_sorted_and_paged(client, query, names):
    lenders = await pool_of(client, "n")
    for name, user, stripes in (("b", "bob", 2), ("a", "eve", 1), ("A1", "eve", 1)):
        await create(client, lenders, name, user, size_bytes=stripes * STRIPE_BYTES)
        client.clock.advance(10)
    assert list(await items(client, query)) == names


async def test_last_use_needs_no_event_and_outlasts_a_restart(tmp_path):
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        a, b = await pool_of(client, "a", "b")
        for name in ("old", "used"):
            await create(client, (a, b), name, size_bytes=ARRAY_BYTES, array=ARRAY, replicas=2)
        client.clock.suspend(6 * DAY_MS)
        position = client.coordinator.writer.state.marks.position
        await client.ok("POST", "/regions/used/grants", {"holder": "h"})
        await a.send_heartbeat()
        assert client.coordinator.writer.state.marks.position == position
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        reconnect(client, a, b)
        client.clock.suspend(8 * DAY_MS)
        await b.send_heartbeat()
        assert [item["idle_ms"] for item in (await items(client)).values()] == [None, None], "a may know more"
        assert not await items(client, f"unused_ms={DAY_MS}")
        await a.send_heartbeat()
        assert [item["idle_ms"] for item in (await items(client)).values()] == [8 * DAY_MS, 2 * DAY_MS]
        assert list(await items(client, f"unused_ms={7 * DAY_MS}")) == ["old"]
        assert list(await items(client, f"unused_ms={2 * DAY_MS - HOUR_MS}")) == ["old"], "its grant lasts an hour"


async def test_region_is_in_use_until_it_is_detached(client):
    lenders = await pool_of(client, "a")
    await create(client, lenders, "x")
    opening = client.ok("POST", "/regions/x/attachments", {"mode": "exclusive", "holder": "h"})
    attachment_id = (await client.advance_until_done(opening, *lenders))["attachment_id"]
    client.clock.suspend(DAY_MS)
    assert (await items(client))["x"]["idle_ms"] == 0
    await client.advance_until_done(client.ok("DELETE", f"/regions/x/attachments/{attachment_id}"), *lenders)
    client.clock.suspend(2 * DAY_MS)
    assert (await items(client))["x"]["idle_ms"] // DAY_MS == 2


async def test_nodes_of_one_machine_fail_together(client):
    lenders = [FakeLender(client, name) for name in ("a", "b", "c")]
    await client.create_cluster()
    for lender in lenders[:2]:
        await client.ok("POST", "/nodes", node_body(lender.node_id, hostname="both", lend_bytes=64 * STRIPE_BYTES))
        await client.ok("POST", f"/nodes/{lender.node_id}/endpoint", tcp_endpoint())
        await lender.send_heartbeat()
    await create(client, lenders[:2], "x", replicas=2)
    await lenders[2].join()
    for object_hash, holders in ((OBJECT, "ab"), ("cd" * 32, "ac")):
        await store(client, object_hash, *holders)
    assert await verdicts(client) == {"a": "loses data", "b": "loses data"}
    summary = (await client.ok("GET", "/nodes/b/risk"))["summary"]
    assert summary == "If the machine of a, b fails, the cluster loses a part or all of x, and 1 object."


async def test_object_is_unreachable_while_all_its_copies_are(client):
    _, _, c = await pool_of(client, "a", "b", "c")
    await store(client, OBJECT, "a", "b")
    client.clock.advance(11_000)
    await c.send_heartbeat()
    assert (await client.ok("GET", "/overview"))["cluster"]["objects_condition"] == "unreachable"


async def test_reading_attributes_is_a_use(client):
    await create(client, await pool_of(client, "a"), "x", size_bytes=ARRAY_BYTES, array=ARRAY)
    info = await client.ok("GET", "/regions/x")
    client.clock.advance(5_000)
    query = urlencode({name: info[name] for name in ("region_id", "created_at")})
    await client.ok("GET", f"/regions/x/attributes?{query}")
    assert (await items(client))["x"]["idle_ms"] == 0


async def test_clock_that_is_set_forward_makes_nothing_unused(tmp_path):
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        (a,) = await pool_of(client, "a")
        await create(client, (a,), "x")
        client.clock.advance(5_000)
        client.clock.wall_offset_ms = 400 * DAY_MS
        assert (await items(client))["x"]["idle_ms"] == 5_000
        await a.send_heartbeat()
    # The next writer begins with the wrong time again.
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        reconnect(client, a)
        assert a.extents[0]["used_at_ms"] == client.clock.now_ms() + 400 * DAY_MS
        await a.send_heartbeat()
        client.clock.wall_offset_ms = 401 * DAY_MS
        assert not await items(client, f"unused_ms={DAY_MS}")
