"""Regions and attachments through a whole coordinator: planning, attaching, takeover, damage and deletion."""

import asyncio
import base64
from pathlib import Path
from typing import Any

import pytest

from harness.fakes import SECRET
from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.journal import SqliteJournal
from weft.model.attachment import Mode, Right
from weft.model.grant import grant_key, verify
from weft.model.stripes import STRIPE_BYTES

ATTACH = "/regions/r/attachments"


def exclusive(holder: str = "me", **more: Any) -> dict[str, Any]:
    return {"mode": "exclusive", "holder": holder, **more}


async def test_region_is_ready_once_all_lenders_report(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    planned = await client.ok("POST", "/regions", {"name": "r", "size_bytes": 5 * STRIPE_BYTES + 1, "replicas": 1})
    assert (planned["state"], planned["size_bytes"], planned["reserved_bytes"]) == (
        "planned",
        5 * STRIPE_BYTES + 1,
        6 * STRIPE_BYTES,
    )
    await first.report_extents()
    assert (await client.ok("GET", "/regions/r"))["state"] == "planned"
    await second.report_extents()
    ready = await client.ok("GET", "/regions/r")
    assert ready["state"] == "ready"
    assert ready["layout"] == {
        "generation": 1,
        "stripe_bytes": STRIPE_BYTES,
        "bands": [
            {
                "first_stripe": 0,
                "stripes": 6,
                "extents": [
                    {"index": 0, "stripes": 3, "replicas": [{"node_id": "a", "incarnation": "00000000000000a1"}]},
                    {"index": 1, "stripes": 3, "replicas": [{"node_id": "b", "incarnation": "00000000000000a1"}]},
                ],
            }
        ],
    }


async def test_wait_for_region_ends_when_ready(client: ApiClient, lender: FakeLender) -> None:
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": STRIPE_BYTES})
    waiting = asyncio.ensure_future(client.ok("GET", "/regions/r?wait_ms=30000"))
    region = await client.advance_until_done(waiting, lender)
    assert region["state"] == "ready"


async def test_wait_for_region_times_out_with_current_state(client: ApiClient) -> None:
    await client.create_cluster(FakeLender(client, "a"))
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": STRIPE_BYTES})
    region = await client.advance_until_done(client.ok("GET", "/regions/r?wait_ms=500"))
    assert region["state"] == "planned"


async def test_failing_lender_fails_region_with_reason(client: ApiClient, lender: FakeLender) -> None:
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": STRIPE_BYTES})
    await lender.send_heartbeat()
    lender.extent_error = "memory is gone"
    await lender.send_heartbeat()
    region = await client.ok("GET", "/regions/r")
    assert (region["state"], region["error"]) == ("failed", "node a: memory is gone")
    answer = await client("POST", ATTACH, exclusive())
    assert (answer.status_code, answer.json()["code"]) == (409, "REGION_NOT_READY")


async def test_oversized_region_is_refused_with_free_bytes(client: ApiClient) -> None:
    await client.create_cluster(FakeLender(client, "a", lend_stripes=2), FakeLender(client, "b", lend_stripes=1))
    answer = await client("POST", "/regions", {"name": "r", "size_bytes": 4 * STRIPE_BYTES, "replicas": 1})
    assert answer.status_code == 409
    refusal = answer.json()
    assert refusal["code"] == "CAPACITY_EXCEEDED"
    assert refusal["fields"] == {"wanted_bytes": 4 * STRIPE_BYTES, "free_bytes": 3 * STRIPE_BYTES}
    assert "weft node --lend" in refusal["error"]


@pytest.mark.parametrize("size", [0, -1, 1.5, "1GiB", None, 2**53])
async def test_region_size_must_be_positive_integer(client: ApiClient, size: Any) -> None:
    await client.create_cluster()
    assert (await client("POST", "/regions", {"name": "r", "size_bytes": size})).status_code == 422


async def test_attaching_returns_valid_grant_and_endpoints(client: ApiClient, lender: FakeLender) -> None:
    region = await client.create_ready_region("r", 2, lender)
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), lender)
    grant = verify(base64.b64decode(opened["grant"]), grant_key(SECRET), client.clock.now_ms())
    cluster = await client.ok("GET", "/cluster")
    assert grant.cluster_id.hex() == cluster["cluster_id"]
    assert (grant.region_id, grant.mode, grant.holder) == (region["region_id"], Mode.EXCLUSIVE, "me")
    assert grant.rights == Right.READ | Right.WRITE
    assert grant.generation == opened["generation"] == 1
    assert grant.expires_at_ms == opened["expires_at_ms"]
    assert opened["endpoints"]["a"]["tcp_port"] == 50051
    assert opened["region"]["attachments"] == [
        {"attachment_id": opened["attachment_id"], "mode": "exclusive", "holder": "me", "generation": 1}
    ]


async def test_attaching_waits_for_all_lenders(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 2, first, second)
    attaching = asyncio.ensure_future(client.ok("POST", ATTACH, exclusive()))
    for lender in (first, second):
        await client.settle()
        assert not attaching.done()
        await lender.report_extents()
    assert (await asyncio.wait_for(attaching, 5))["generation"] == 1


async def test_unresponsive_lender_aborts_attachment(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 2, first, second)
    answer = await client.advance_until_done(client("POST", ATTACH, exclusive()), first)
    assert answer.status_code == 503
    refusal = answer.json()
    assert (refusal["code"], refusal["temporary"], refusal["fields"]) == ("LENDER_SILENT", True, {"nodes": ["b"]})
    assert (await client.ok("GET", "/regions/r"))["attachments"] == []


async def test_attaching_does_not_wait_for_long_silent_lender(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 2, first, second)
    client.clock.advance(10_001)
    await first.send_heartbeat()
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), first)
    assert opened["generation"] == 1


async def test_sealed_region_has_many_readers(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    assert (await client("POST", ATTACH, {"mode": "read", "holder": "x"})).json()["code"] == "REGION_NOT_SEALED"
    assert (await client.ok("POST", "/regions/r/seal"))["sealed"] is True
    assert (await client.ok("POST", "/regions/r/seal", {}))["sealed"] is True
    assert (await client("POST", ATTACH, exclusive())).json()["code"] == "REGION_SEALED"
    for holder, mode in (("x", "read"), ("y", "private")):
        opened = await client.advance_until_done(client.ok("POST", ATTACH, {"mode": mode, "holder": holder}), lender)
        grant = verify(base64.b64decode(opened["grant"]), grant_key(SECRET), client.clock.now_ms())
        assert grant.rights == Right.READ
    assert len((await client.ok("GET", "/regions/r"))["attachments"]) == 2


async def test_shared_mode_is_refused_with_alternative(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    answer = await client("POST", ATTACH, {"mode": "shared", "holder": "x"})
    assert (answer.status_code, answer.json()["code"]) == (409, "NOT_YET")
    assert "use exclusive, or seal the region and read" in answer.json()["error"]


async def test_other_program_waits_for_end_of_lease(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), lender)
    client.clock.advance(3_000_000)
    renewed = await client.ok("POST", f"{ATTACH}/{opened['attachment_id']}/renew")
    assert renewed["expires_at_ms"] == client.clock.now_ms() + 3_600_000
    verify(base64.b64decode(renewed["grant"]), grant_key(SECRET), client.clock.now_ms() + 3_599_999)
    client.clock.advance(3_599_999)
    await lender.send_heartbeat()
    assert (await client("POST", ATTACH, exclusive("next"))).json()["code"] == "ATTACHMENT_CONFLICT"
    client.clock.advance(1)
    await client.advance_until_done(client.ok("POST", ATTACH, exclusive("next")), lender)
    [held] = (await client.ok("GET", "/regions/r"))["attachments"]
    assert held["holder"] == "next"


async def names_of_ready(client: ApiClient) -> set[str]:
    regions = (await client.ok("GET", "/regions"))["regions"]
    return {region["name"] for region in regions if region["state"] == "ready"}


async def test_stopped_program_keeps_memory_that_nothing_else_needs(client: ApiClient, lender: FakeLender) -> None:
    for name in ("used", "forgotten"):
        await client.create_ready_region(name, 2, lender, temporary=True)
    opened = await client.advance_until_done(client.ok("POST", "/regions/used/attachments", exclusive()), lender)
    client.clock.advance(24 * 3_600_000)
    await client.coordinator.sweep.run()
    assert await names_of_ready(client) == {"used"}
    await client.ok("POST", f"/regions/used/attachments/{opened['attachment_id']}/renew")
    client.clock.advance(8 * 24 * 3_600_000)
    await client.coordinator.sweep.run()
    assert await names_of_ready(client) == set()


async def test_new_region_takes_memory_of_lapsed_attachment(client: ApiClient, lender: FakeLender) -> None:
    free = (await client.ok("GET", "/regions"))["free_bytes"] // STRIPE_BYTES
    await client.create_ready_region("used", free, lender, temporary=True)
    await client.advance_until_done(client.ok("POST", "/regions/used/attachments", exclusive()), lender)
    wanted = {"name": "next", "size_bytes": STRIPE_BYTES}
    assert (await client("POST", "/regions", wanted)).json()["code"] == "CAPACITY_EXCEEDED"
    client.clock.advance(3_600_001)
    await lender.send_heartbeat()
    await client.advance_until_done(client.ok("POST", "/regions", wanted), lender)
    assert {region["name"] for region in (await client.ok("GET", "/regions"))["regions"]} == {"next"}


async def test_detaching_allows_next_exclusive_attachment(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), lender)
    closing = f"{ATTACH}/{opened['attachment_id']}"
    assert await client.ok("DELETE", closing) == {"status": "detached", "attachment_id": opened["attachment_id"]}
    assert (await client("DELETE", closing)).status_code == 404
    again = await client.advance_until_done(client.ok("POST", ATTACH, exclusive("next")), lender)
    assert again["generation"] == 2


async def test_restarted_lender_damages_region_that_stays_attachable(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 4, first, second)
    first.restart()
    reply = await first.send_heartbeat()
    assert reply["extents"] == []
    region = await client.ok("GET", "/regions/r")
    assert (region["state"], region["lost_extents"]) == ("damaged", [0])
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), first, second)
    assert opened["region"]["lost_extents"] == [0]


async def test_deleted_region_is_gone_once_lenders_released_it(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 4, first, second)
    assert await client.ok("DELETE", "/regions/r") == {"status": "deleting", "name": "r"}
    assert await client.ok("DELETE", "/regions/r") == {"status": "deleting", "name": "r"}
    await first.report_extents()
    assert (await client.ok("GET", "/regions/r"))["state"] == "deleting"
    assert (await client("POST", ATTACH, exclusive())).json()["code"] == "REGION_NOT_READY"
    await second.report_extents()
    assert (await client("GET", "/regions/r")).status_code == 404
    assert (await client.ok("GET", "/regions"))["free_bytes"] == 128 * STRIPE_BYTES


async def test_dead_lender_does_not_block_deletion(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 4, first, second)
    await client.ok("DELETE", "/regions/r")
    await first.report_extents()
    client.clock.advance(10_001)
    await first.send_heartbeat()
    await client.coordinator.sweep.run()
    assert (await client("GET", "/regions/r")).status_code == 404
    assert await client.coordinator.sweep.run() == 0


async def test_region_in_use_needs_force_to_delete(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), lender)
    answer = await client("DELETE", "/regions/r")
    assert (answer.status_code, answer.json()["code"]) == (409, "REGION_IN_USE")
    await client.ok("DELETE", "/regions/r?force=1")


async def test_restart_keeps_regions_and_attachments(tmp_path: Path) -> None:
    saved: dict[str, Any] = {}
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        lender = FakeLender(client, "a")
        await client.create_cluster(lender)
        await client.create_ready_region("r", 2, lender)
        saved["opened"] = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), lender)
        saved["region"] = await client.ok("GET", "/regions/r")
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        assert saved["region"].pop("condition") == "healthy"
        unheard = {"reason": "this coordinator has not heard from a"}
        assert await client.ok("GET", "/regions/r") == saved["region"] | unheard
        renewed = await client.ok("POST", f"{ATTACH}/{saved['opened']['attachment_id']}/renew")
        assert renewed["expires_at_ms"] == client.clock.now_ms() + 3_600_000
        lender = FakeLender(client, "a")
        reply = await lender.send_heartbeat()
        assert [extent["generation"] for extent in reply["extents"]] == [1]
        assert (await client("POST", ATTACH, exclusive("other"))).status_code == 409


@pytest.mark.parametrize(
    ("torn", "saved"), [((0, 0), "ab"), ((0, 7), "b"), ((7, 0), "a"), ((7, 7), "ab"), ((7, 8), "b")]
)
async def test_unequal_replicas_after_broken_flush_are_dropped(
    client: ApiClient, torn: tuple[int, int], saved: str
) -> None:
    lenders = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(*lenders)
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": STRIPE_BYTES, "replicas": 2})
    for lender, mark in zip(lenders, torn, strict=True):
        lender.torn = mark
        await lender.report_extents()
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), *lenders)
    (extent,) = opened["region"]["layout"]["bands"][0]["extents"]
    assert "".join(sorted(replica["node_id"] for replica in extent["replicas"])) == saved


async def writer_of_two_replicas(client: ApiClient, *lenders: FakeLender, temporary: bool = False) -> str:
    """Open an attachment that writes to a region of one extent, which both lenders hold. Return its path."""
    await client.create_cluster(*lenders)
    wanted = {"name": "r", "size_bytes": STRIPE_BYTES, "replicas": 2, "temporary": temporary}
    await client.ok("POST", "/regions", wanted)
    for lender in lenders:
        await lender.report_extents()
    opened = await client.advance_until_done(client.ok("POST", ATTACH, exclusive()), *lenders)
    return f"{ATTACH}/{opened['attachment_id']}"


async def left_after_refusals(client: ApiClient, attachment: str, refusing: str, *living: FakeLender) -> str:
    """Report refusals, and return which nodes still have the extent. Only the living lenders send heartbeats."""
    request = client.ok("POST", f"{attachment}/refusals", {"node_ids": list(refusing)})
    region = await client.advance_until_done(request, *living)
    (extent,) = region["layout"]["bands"][0]["extents"]
    return "".join(sorted(replica["node_id"] for replica in extent["replicas"]))


@pytest.mark.parametrize(
    ("refusing", "living", "left"),
    [("a", "ab", "b"), ("ab", "ab", "b"), ("ab", "a", "a"), ("ab", "b", "b"), ("a", "a", "ab"), ("ab", "", "ab")],
)
async def test_refusing_lender_is_given_up_if_another_one_lives(
    client: ApiClient, refusing: str, living: str, left: str
) -> None:
    lenders = {name: FakeLender(client, name) for name in "ab"}
    attachment = await writer_of_two_replicas(client, *lenders.values())
    assert await left_after_refusals(client, attachment, refusing, *map(lenders.__getitem__, living)) == left


async def test_lender_that_alone_has_flushed_content_is_kept(client: ApiClient) -> None:
    a, b = FakeLender(client, "a"), FakeLender(client, "b")
    attachment = await writer_of_two_replicas(client, a, b)
    b.provisional = True
    await b.send_heartbeat()
    assert await left_after_refusals(client, attachment, "a", a, b) == "ab"
    b.provisional = False
    await b.send_heartbeat()
    assert await left_after_refusals(client, attachment, "a", a, b) == "b"


async def test_temporary_region_moves_without_a_flush(client: ApiClient) -> None:
    """It ends with its writer, so nothing is lost if its copy is useless after that."""
    a, b = FakeLender(client, "a"), FakeLender(client, "b")
    attachment = await writer_of_two_replicas(client, a, b, temporary=True)
    b.provisional = True
    await b.send_heartbeat()
    assert await left_after_refusals(client, attachment, "a", a, b) == "b"


async def test_copies_that_wait_for_silent_programs_do_not_keep_others_waiting(client: ApiClient) -> None:
    full, other = FakeLender(client, "full"), FakeLender(client, "other")
    await client.create_cluster(full)
    for name in ("r1", "r2", "r3"):
        await client.create_ready_region(name, 1, full)
    # Their programs say nothing more. One node makes no more copies at a time than they have.
    for name in ("r1", "r2"):
        await client.advance_until_done(client.ok("POST", f"/regions/{name}/attachments", exclusive()), full)
    await other.join()
    await client.ok("POST", "/nodes/full/drain")

    async def copied_after(seconds: int) -> list[str]:
        for _ in range(seconds):
            for lender in (full, other):
                await lender.send_heartbeat()
            for command in client.coordinator._extents.due():
                await client.coordinator.writer.submit(command, internal_cause("test"))
            await client.advance_time(1_000)
        return sorted({extent["name"] for extent in other.extents})

    assert await copied_after(5) == ["r1", "r2"]
    assert await copied_after(40) == ["r1", "r2", "r3"]


@pytest.mark.parametrize("name", [".", ".."])
async def test_name_that_no_url_can_address_is_refused(client: ApiClient, name: str) -> None:
    await client.create_cluster(FakeLender(client, "a"))
    bodies = {"/regions": {"name": name, "size_bytes": 4096}, "/caches": {"name": name}, "/nodes": node_body(name)}
    for path, body in bodies.items():
        assert "no URL could address it" in (await client("POST", path, body)).text


@pytest.mark.parametrize("is_silent", [False, True])
async def test_deletion_is_released_only_if_every_lender_confirms_it(client: ApiClient, is_silent: bool) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    await client.create_ready_region("r", 2, first, second)
    if is_silent:
        client.clock.advance(10_001)
        await first.send_heartbeat()
    deleting = client.ok("DELETE", "/regions/r?wait_ms=5000")
    reply = await client.advance_until_done(deleting, first, *([] if is_silent else [second]))
    assert reply["is_released"] is not is_silent
    assert (await client("GET", "/regions/r")).status_code == 404


@pytest.mark.parametrize("temporary", [True, False])
async def test_publishing_seals_only_a_temporary_array(client: ApiClient, lender: FakeLender, temporary: bool) -> None:
    array = {"label": "dict", "shape": []}
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": 64, "temporary": temporary, "array": array})
    await lender.report_extents()
    reply = (await client("POST", "/regions/r/publish", {"alias": "v", "seals": True})).json()
    assert (reply.get("alias"), reply.get("code")) == (("v", None) if temporary else (None, "REGION_NOT_SEALED"))
    assert (await client.ok("GET", "/regions/r"))["sealed"] is temporary


async def test_grant_waits_a_moment_for_a_planned_array(
    client: ApiClient, lender: FakeLender, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.coordinator.handlers.arrays._PLANNED_MS_MAX", 0)
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": 64, "array": {"label": "dict", "shape": []}})
    assert (await client("POST", "/regions/r/grants", {"holder": "me"})).json()["code"] == "REGION_NOT_READY"
    monkeypatch.setattr("weft.coordinator.handlers.arrays._PLANNED_MS_MAX", 30_000)
    waiting = asyncio.ensure_future(client.ok("POST", "/regions/r/grants", {"holder": "me"}))
    assert (await client.advance_until_done(waiting, lender))["region"]["state"] == "ready"
