"""Read-only tokens, removed machines, reported users, and who may order a rotation."""

import json
import re

import msgspec
import pytest

from tests.api_client import FakeLender, node_body
from weft.api.openapi import describe
from weft.api.rotation.messages import sign
from weft.api.routes import ROUTES
from weft.api.secret import KeyringReport, RotationOrder
from weft.ledger.core.snapshot import capture, restore
from weft.ledger.core.snapshot import describe as snapshot_of
from weft.ledger.core.state import state_digest
from weft.model.access import KEYS_PER_NAME_MAX, Recipient, Rotation
from weft.model.grant import read_only_token
from weft.model.keyring import Phase
from weft.model.signing_keys import Domain, SigningKey
from weft.model.stripes import STRIPE_BYTES

WRITER, OTHER, *SPARE = (SigningKey(bytes([number]) * 32, Domain.MACHINE) for number in range(10))
GUARDED = [route for route in ROUTES if not route.open_to_all]


def report(key, node_id="a", signer=None):
    unsigned = KeyringReport(node_id=node_id, key=key.public.hex(), phase=Phase.RETIRE, proof="")
    return msgspec.json.encode(sign(unsigned, signer or key))


def order(key=WRITER, signer=None, nodes="a", **fields):
    recipients = tuple(Recipient(node_id=name, key=OTHER.public.hex()) for name in nodes)
    rotation = Rotation(**{"serial": 1, "secret_id": "aa", "mac": "", "recipients": recipients, **fields})
    unsigned = RotationOrder(rotation=rotation, sealed_secrets={OTHER.public.hex(): "bb"}, key=key.public.hex())
    return msgspec.json.encode(sign(unsigned, signer or key))


@pytest.mark.coordinator(tokens=("full",), home=False)
async def test_read_only_token_changes_nothing_and_obtains_no_grant(client):
    client.http.headers["authorization"] = "Bearer full"
    lender = FakeLender(client, "x")
    await client.create_cluster(lender)
    await client.create_ready_region("x", 1, lender)
    opening = client.ok("POST", "/regions/x/attachments", {"mode": "exclusive", "holder": "h"})
    attachment = await client.advance_until_done(opening, lender)
    await client.ok("POST", "/caches", {"name": "x"})
    await FakeLender(client, "y").join()  # The next lookup of the cache would record its new lender.
    state, known = client.coordinator.writer.state, {"attachment_id": attachment["attachment_id"], "gpa": "0x0"}
    before, served = state_digest(state), set()
    client.http.headers["authorization"] = f"Bearer {read_only_token('full')}"
    for route in GUARDED:
        path = re.sub(r"\{(\w+)\}", lambda found: known.get(found[1], "x"), route.path)
        answer = await client(route.method, path + "?follow=0" * (path == "/events"), b"{}" if route.body else None)
        assert state_digest(state) == before, route.operation
        assert attachment["grant"][:5] not in answer.text, route.operation  # Every grant begins alike.
        if answer.status_code != 403:
            assert route.method == "GET", route.operation
            assert '"grant"' not in json.dumps(describe((route,), "")), route.operation
            served |= {path} if answer.status_code == 200 else set()
    assert served >= {"/overview", "/metrics", "/events", "/regions/x", "/nodes/x/memory", "/secret"}
    client.http.headers["authorization"] = f"Bearer {read_only_token(read_only_token('full'))}"
    assert (await client("GET", "/regions")).status_code == 401


@pytest.mark.coordinator(tokens=("full",), home=False)
async def test_read_only_token_sees_no_credentials_of_urls(client):
    client.http.headers["authorization"] = "Bearer full"
    url = "http://user:hunter2@gpu:8081"
    await client.ok("POST", "/v2/nodes/register", {"node_id": "g", "machine_id": url, "address": "g:1", "pools": ["p"]})
    pool = {"pool_id": "p", "ready": True, "slots_total": 1, "slots_free": 1, "url": f"{url}/v1?key=hunter2"}
    await client.ok("POST", "/v2/nodes/g/heartbeat", {"pools": [pool]})
    job = await client.ok("POST", "/v2/placements", {})
    for path in ("/engines", "/v2/nodes", f"/v2/placements/{job['placement_id']}", "/events?follow=0"):
        assert url in (await client("GET", path)).text
        shown = (await client("GET", path, authorization=f"Bearer {read_only_token('full')}")).text
        assert ("http://gpu:8081" in shown, "hunter2" in shown) == (True, False), path


@pytest.mark.coordinator(home=False)
async def test_ban_keeps_out_only_weft_nodes(client, lender):
    await client.ok("POST", "/nodes", node_body(7))
    assert [(await client.ok("DELETE", f"/nodes/{name}?ban=1"))["banned"] for name in ("a", 7)] == [True, False]
    for path, body in [("/nodes", node_body("a", lend_bytes=1)), ("/nodes/a/beat", lender.heartbeat_body())]:
        assert (await client("POST", path, body)).json()["code"] == "NODE_BANNED"
    for name in ("a", 7):
        await client.ok("POST", "/nodes", node_body(name))
        assert "banned" not in await client.ok("DELETE", f"/nodes/{name}")
    await client.ok("POST", "/nodes/a/resume")
    await lender.join()


async def is_admitted(client, name, key):
    return (await client("GET", f"/nodes/{name}/admission?key={key.public.hex()}")).status_code == 200


@pytest.mark.coordinator(machine_key=WRITER.public.hex())
@pytest.mark.usefixtures("lender")
async def test_removed_key_stays_out_under_any_name_and_gets_no_secret(client):
    await client.ok("POST", "/secret/reports", report(OTHER))
    await client.ok("POST", "/secret/rotation", order())
    await client.ok("DELETE", "/nodes/a?ban=1")
    assert not await is_admitted(client, "renamed", OTHER)
    await FakeLender(client, "renamed").join()  # As a node of version 0.4, which does not ask first.
    assert (await client.ok("POST", "/secret/reports", report(OTHER, "renamed")))["sealed_secret"] == ""
    state = client.coordinator.writer.state
    assert list(state.nodes.keys()) == []
    assert (await client("POST", "/secret/rotation", order(serial=2))).json()["code"] == "ROTATION_REFUSED"
    assert restore(snapshot_of(capture(state))).ledger == state.ledger

    await client.ok("POST", f"/nodes/a/resume?key={SPARE[0].public.hex()}")  # New hardware takes over the name.
    assert [await is_admitted(client, "a", key) for key in (SPARE[0], OTHER)] == [True, False]
    await client.ok("POST", "/nodes/a/resume")
    assert await is_admitted(client, "a", OTHER)


@pytest.mark.coordinator(machine_key=WRITER.public.hex())
@pytest.mark.usefixtures("lender")
async def test_removal_spares_the_key_of_another_member_and_of_the_only_coordinator(client):
    for name, key in [("spare", OTHER), ("head", WRITER)]:
        await FakeLender(client, name).join()
        await client.ok("POST", "/secret/reports", report(key, name))
    await client.ok("POST", "/secret/reports", report(OTHER))
    for name in ("spare", "head"):
        await client.ok("DELETE", f"/nodes/{name}?ban=1")
    assert [await is_admitted(client, "a", key) for key in (OTHER, WRITER)] == [True, True]
    for step in ({}, {"phase": Phase.RETIRE, "is_complete": True}):
        status = await client.ok("POST", "/secret/rotation", order(**step))
    assert ("spare", OTHER.public.hex()) in {(one["name"], one["key"]) for one in status["holders"]}


async def test_resuming_a_successor_ends_its_drain_and_keeps_its_predecessor_out(client, lender):
    await client.ok("POST", "/secret/reports", report(OTHER))
    await client.ok("DELETE", "/nodes/a?ban=1")
    await client.ok("POST", f"/nodes/a/resume?key={SPARE[0].public.hex()}")
    await lender.join()
    await client.ok("POST", "/nodes/a/drain")
    for _ in range(2):
        assert (await client.ok("POST", "/nodes/a/resume"))["status"] == "online"
        refusal = await client("GET", f"/nodes/b/admission?key={OTHER.public.hex()}")
        assert (refusal.json()["code"], "weft node resume" in refusal.text) == ("NODE_BANNED", False)
    await client.ok("POST", f"/nodes/b/resume?key={OTHER.public.hex()}")
    assert await is_admitted(client, "b", OTHER)


@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize("first_runs", [False, True])
@pytest.mark.parametrize(
    ("host", "is_shared"),
    [
        ({}, True),
        ({"ip_address": "127.0.0.1"}, True),
        ({"ip_address": "192.168.1.11"}, False),
        ({"hostname": "b"}, False),
    ],
)
async def test_removal_tells_a_spare_from_a_clone_and_a_rename(
    client, lender, *, host, is_shared, first_runs, has_left
):
    await client.ok("POST", "/nodes", node_body("second", **{"hostname": "nodea", "lend_bytes": 1, **host}))
    for name in ("a", "second"):
        await client.ok("POST", "/secret/reports", report(OTHER, name))
    await client.advance_time(1)
    if first_runs:
        await lender.send_heartbeat()
    if has_left:
        await client.ok("DELETE", "/nodes/second")
    await client.ok("DELETE", "/nodes/second?ban=1")
    holders = (await client.ok("GET", "/secret"))["holders"]
    assert [one["shares_host"] for one in holders if one["status"] == "removed"] == [is_shared and first_runs]


async def test_first_key_of_a_name_outlasts_impostors_and_the_cluster(client, lender):
    assert (await client("POST", "/secret/reports", report(WRITER, signer=OTHER))).json()["code"] == "bad_signature"
    await client.ok("POST", "/secret/reports", report(OTHER))
    await client.ok("DELETE", "/cluster")
    await client.create_cluster(lender)
    for key in SPARE:
        await client.ok("POST", "/secret/reports", report(key))
    keys = [one["key"] for one in (await client.ok("GET", "/secret"))["holders"]]
    assert (keys[0], len(keys)) == (OTHER.public.hex(), KEYS_PER_NAME_MAX)
    state = client.coordinator.writer.state
    assert restore(snapshot_of(capture(state))).machines.rows == state.machines.rows


@pytest.mark.coordinator(machine_key=WRITER.public.hex())
@pytest.mark.usefixtures("lender")
async def test_only_a_writer_orders_a_rotation_and_only_forwards(client):
    async def outcome(**fields):
        answer = (await client("POST", "/secret/rotation", order(**fields))).json()
        return answer.get("code") or answer["rotation"]["phase"]

    await client.ok("POST", "/secret/reports", report(OTHER, node_id=None))  # It poses as a follower.
    assert await outcome(key=OTHER) == await outcome(phase=Phase.USE) == "ROTATION_REFUSED"
    assert await outcome(signer=OTHER) == "bad_signature"
    assert await outcome() == "accept"
    await FakeLender(client, "clone").join()
    reports = [report(OTHER), report(SPARE[0]), report(OTHER, "clone"), report(OTHER, node_id=None)]
    assert [(await client.ok("POST", "/secret/reports", one))["sealed_secret"] for one in reports] == ["bb", "", "", ""]
    assert await outcome(secret_id="cc") == await outcome(nodes="ab") == "ROTATION_REFUSED"
    assert await outcome(phase=Phase.PRESENT) == await outcome() == "present"


@pytest.mark.usefixtures("lender")
async def test_memory_is_summed_by_reported_user(client):
    actors = ["ada@lab.org@one", "ada@lab.org@two", "<b>\x7f@" + "h" * 999, "no host"]
    for stripes, actor in enumerate(actors, 2):
        body = {"name": f"r{stripes}", "size_bytes": stripes * STRIPE_BYTES}
        await client.ok("POST", "/regions", body, weft_actor=actor)
    users = (await client.ok("GET", "/overview"))["users"]
    assert [(one["user"], one["hosts"], one["held_bytes"] // STRIPE_BYTES) for one in users] == [
        (None, [], 5),
        ("ada@lab.org", ["two", "one"], 5),
        ("_b__", ["h" * 64], 4),
    ]


@pytest.mark.coordinator(machine_key=WRITER.public.hex())
async def test_rotation_forgets_planted_coordinators(client):
    planted = {"address": "https://planted.invalid"}
    assert (await client.ok("POST", "/coordinators", planted))["coordinators"] == [planted["address"]]
    await client.ok("POST", "/secret/rotation", order())
    await client.ok("POST", "/secret/reports", report(WRITER, node_id=None))
    assert (await client.ok("POST", "/coordinators", planted))["coordinators"] == []
