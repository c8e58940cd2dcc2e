"""The original storage service's routes for data availability, with its request bodies, and the errors of each."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from harness.fakes import FakeClock
from tests.api_client import ApiClient, running_coordinator
from tests.availability.lab import ALL, Rng
from weft.ledger.availability.layer import LayerHealth, commit_to
from weft.ledger.availability.layers import MemoryLayer
from weft.model.availability import LAYER_BLOB_BYTES_MAX, AvailabilityPolicy, Role
from weft.model.errors import PendingFailed
from weft.testing.faults import Fault

HELLO = "68656c6c6f20776f726c64"
COMMITMENT = "644bcc7e564373040999aac89e7622f3ca71fba1d972fd94a31c3bfbf24e3938"
NO_TIMER = AvailabilityPolicy(interval_ms=10**9)
P, S, E = Role.PRIMARY, Role.SECONDARY, Role.EMERGENCY


class LayeredCoordinator:
    """A coordinator with three layers in memory, whose health checks are run by the test."""

    def __init__(self, client: ApiClient, layers: dict[Role, MemoryLayer]) -> None:
        self.client, self.layers = client, layers
        self.availability = client.coordinator.availability

    async def fail_primary(self) -> None:
        async with asyncio.timeout(10):
            await self.availability.state.until(lambda now: now.unshipped == 0)
        self.layers[P].is_down = True
        for _ in range(3):
            await self.availability.monitor.check(P)

    async def restore_primary(self) -> None:
        self.layers[P].is_down = False
        for _ in range(2):
            await self.availability.monitor.check(P)

    async def wait_until_healthy(self) -> None:
        async with asyncio.timeout(10):
            await self.availability.state.until(lambda now: now.standing.value == "healthy")


@asynccontextmanager
async def with_layers(roles: tuple[Role, ...] = ALL) -> AsyncIterator[LayeredCoordinator]:
    clock = FakeClock()
    layers = {role: MemoryLayer(clock, Rng(role)) for role in roles}
    async with running_coordinator(layers=layers, availability=NO_TIMER) as client:
        yield LayeredCoordinator(client, layers)


@pytest.fixture
async def setup() -> AsyncIterator[LayeredCoordinator]:
    async with with_layers() as made:
        yield made


def shape(body: dict[str, Any]) -> dict[str, type]:
    return {name: type(value) for name, value in body.items()}


async def test_posted_blob_is_read_by_commitment(setup: LayeredCoordinator) -> None:
    posted = await setup.client.ok("POST", "/da/post", {"data_hex": HELLO})
    assert posted == {"success": True, "commitment": COMMITMENT, "height": posted["height"]}
    assert posted["height"] >= 1
    for formatted in (COMMITMENT, COMMITMENT.upper()):
        found = await setup.client.ok("GET", f"/da/blob/{formatted}")
        assert found == {"commitment": COMMITMENT, "size_bytes": 11, "data_hex": HELLO}
    again = await setup.client.ok("POST", "/da/post", {"data_hex": HELLO})
    assert again == posted, "equal bytes are the same blob"


@pytest.mark.parametrize("data", ["6", "6g", "zz", "0x68", "68 65", "é"])
async def test_invalid_hex_is_refused(setup: LayeredCoordinator, data: str) -> None:
    answer = await setup.client("POST", "/da/post", {"data_hex": data})
    assert answer.status_code == 400
    body = answer.json()
    assert (set(body), body["success"], body["code"]) == ({"success", "error", "code"}, False, "BAD_HEX")


async def test_largest_blob_is_accepted_and_larger_one_refused(setup: LayeredCoordinator) -> None:
    await setup.client.ok("POST", "/da/post", {"data_hex": "00" * LAYER_BLOB_BYTES_MAX})
    answer = await setup.client("POST", "/da/post", {"data_hex": "00" * (LAYER_BLOB_BYTES_MAX + 1)})
    assert (answer.status_code, answer.json()["success"]) == (413, False)


async def test_post_without_usable_layer_is_refused() -> None:
    async with running_coordinator() as client:
        answer = await client("POST", "/da/post", {"data_hex": HELLO})
        assert (answer.status_code, answer.json()["code"]) == (503, "DA_UNAVAILABLE")
        assert "USE_MOCK_DA" in answer.json()["error"]
        assert (await client("GET", f"/da/blob/{COMMITMENT}")).status_code == 503
        assert (await client("POST", "/fallback/reconcile")).status_code == 503
        assert (await client.ok("GET", "/da/metrics"))["available"] is False
        assert await client.ok("GET", "/fallback/pending") == []
        assert (await client("GET", "/ready")).status_code == 200
        info = await client.ok("GET", "/system/info")
        assert (info["da_state"], info["routing_state"], info["fallback_active"]) == (None, "primary", False)
    async with with_layers((P,)) as setup:
        await setup.fail_primary()
        answer = await setup.client("POST", "/da/post", {"data_hex": HELLO})
        assert (answer.status_code, answer.json()["code"]) == (503, "DA_UNAVAILABLE")
        assert answer.headers["retry-after"] == "1"
        write = await setup.client("POST", "/cluster", {"name": "c"})
        assert (write.status_code, write.json()["code"]) == (503, "DA_UNAVAILABLE")


@pytest.mark.parametrize("commitment", ["abc", "x" * 64, "0" * 63])
async def test_invalid_commitment_is_400_and_unknown_one_404(setup: LayeredCoordinator, commitment: str) -> None:
    assert (await setup.client("GET", f"/da/blob/{commitment}")).status_code == 400
    answer = await setup.client("GET", f"/da/blob/{'0' * 64}")
    assert (answer.status_code, answer.json()["code"]) == (404, "DA_BLOB_NOT_FOUND")


async def test_responses_match_original_service(setup: LayeredCoordinator) -> None:
    client = setup.client
    await client.ok("POST", "/da/post", {"data_hex": HELLO})
    metrics = await client.ok("GET", "/da/metrics")
    assert list(metrics) == [
        "available",
        "post_count",
        "get_count",
        "error_count",
        "health_check_count",
        "retry_count",
        "avg_post_latency_us",
        "avg_get_latency_us",
    ]
    assert (metrics["available"], metrics["error_count"], metrics["health_check_count"]) == (True, 0, 1)
    assert await client.ok("GET", "/da/routing") == {
        "current_state": "primary",
        "primary_healthy": True,
        "secondary_healthy": True,
        "emergency_healthy": True,
        "fallback_active": False,
        "pending_reconcile": 0,
    }
    assert await client.ok("GET", "/fallback/status") == {
        "current_status": "primary_healthy",
        "fallback_active": False,
        "fallback_reason": None,
        "pending_reconcile_count": 0,
        "last_fallback_at": None,
    }
    assert await client.ok("POST", "/fallback/reconcile") == {
        "success": True,
        "blobs_processed": 0,
        "blobs_reconciled": 0,
        "blobs_failed": 0,
        "duration_ms": 0,
        "errors": [],
    }
    report = await client.ok("GET", "/fallback/consistency")
    assert shape(report) == {
        "is_consistent": bool,
        "items_verified": int,
        "inconsistencies_found": int,
        "details": list,
        "verified_at": int,
    }
    assert report["is_consistent"] is True
    health = await client.ok("GET", "/health")
    assert (health["status"], health["da_available"], health["da_health"]) == (
        "healthy (routing: primary)",
        True,
        "Ok(Healthy)",
    )
    assert {"post_count", "get_count"} <= set(health["metrics"])
    assert (await client("GET", "/ready")).status_code == 200
    info = await client.ok("GET", "/system/info")
    assert {name: info[name] for name in ("node_count", "da_status", "routing_state", "fallback_active")} == {
        "node_count": 0,
        "da_status": "Ok(Healthy)",
        "routing_state": "primary",
        "fallback_active": False,
    }


async def test_outage_is_reported_until_reconciliation(setup: LayeredCoordinator) -> None:
    client = setup.client
    await setup.fail_primary()
    routing = await client.ok("GET", "/da/routing")
    assert (routing["current_state"], routing["primary_healthy"], routing["fallback_active"]) == (
        "secondary",
        False,
        True,
    )
    await client.ok("POST", "/da/post", {"data_hex": HELLO})
    (pending,) = await client.ok("GET", "/fallback/pending")
    assert pending == {
        "blob_id": COMMITMENT,
        "source_da": "secondary",
        "target_da": "primary",
        "stored_at": client.clock.now_ms(),
        "retry_count": 0,
        "last_error": None,
    }
    status = await client.ok("GET", "/fallback/status")
    assert (status["current_status"], status["pending_reconcile_count"]) == ("fallback_secondary", 1)
    assert status["last_fallback_at"] == client.clock.now_ms()
    assert status["fallback_reason"] == "the primary is down"
    refused = await client("POST", "/fallback/reconcile")
    assert (refused.status_code, refused.json()["code"]) == (409, "DA_PRIMARY_UNHEALTHY")
    report = await client.ok("GET", "/fallback/consistency")
    assert report["is_consistent"] is False
    assert any(detail.startswith(COMMITMENT) for detail in report["details"])
    await setup.restore_primary()
    await setup.wait_until_healthy()
    assert await client.ok("GET", "/fallback/pending") == []
    assert (await client.ok("GET", "/fallback/consistency"))["is_consistent"] is True


async def test_consistency_report_names_corrupted_blob(setup: LayeredCoordinator) -> None:
    await setup.fail_primary()
    await setup.client.ok("POST", "/da/post", {"data_hex": HELLO})
    await setup.restore_primary()
    await setup.wait_until_healthy()
    setup.layers[P].damage(commit_to(b"hello world"), b"hello w0rld")
    report = await setup.client.ok("GET", "/fallback/consistency")
    assert (report["is_consistent"], report["inconsistencies_found"]) == (False, 1)
    assert report["details"][0].startswith(COMMITMENT)


async def test_reconciliation_report_counts_errors(setup: LayeredCoordinator) -> None:
    await setup.fail_primary()
    for number in range(3):
        await setup.client.ok("POST", "/da/post", {"data_hex": f"{number:02x}"})
    setup.layers[P].is_down = False
    setup.layers[P].fails_before = Fault.lasting()
    for _ in range(2):
        await setup.availability.monitor.check(P)
    report = await setup.client.ok("POST", "/fallback/reconcile")
    assert (report["success"], report["blobs_reconciled"]) == (False, 0)
    assert report["blobs_processed"] == report["blobs_failed"] == len(report["errors"]) == 3
    setup.layers[P].fails_before.mend()
    assert (await setup.client.ok("POST", "/fallback/reconcile"))["success"] is True


async def test_failed_reconciliation_is_500_with_report(setup: LayeredCoordinator) -> None:
    async def broken(*_: object, **__: object) -> None:
        raise PendingFailed("the disk is gone", path="x")

    setup.availability.posted.pending = broken
    answer = await setup.client("POST", "/fallback/reconcile")
    body = answer.json()
    assert (answer.status_code, body["error"]) == (500, "reconciliation_failed")
    assert "the disk is gone" in body["message"]
    assert body["report"]["processed"] == 0


async def test_write_without_layer_times_out_with_position(setup: LayeredCoordinator) -> None:
    setup.availability.shipping.available_ms_max = 50
    await setup.client.ok("POST", "/cluster", {"name": "c"})
    setup.layers[P].is_down = True
    answer = await setup.client("POST", "/register", {"id": "n", "zone": "a", "addr": "10.0.0.1:1"})
    assert (answer.status_code, answer.json()["code"]) == (504, "DA_NOT_AVAILABLE_YET")
    assert answer.json()["fields"]["position"] == int(answer.headers["weft-position"])
    setup.layers[P].is_down = False
    async with asyncio.timeout(5):
        await setup.availability.state.until(lambda now: now.unshipped == 0)
    await setup.client.ok("POST", "/register", {"id": "n", "zone": "a", "addr": "10.0.0.1:1"})


async def test_ledger_shows_positions_layers_and_pending_blobs(setup: LayeredCoordinator) -> None:
    await setup.fail_primary()
    await setup.client.ok("POST", "/cluster", {"name": "c"})
    ledger = await setup.client.ok("GET", "/ledger")
    assert ledger["committed_position"] == ledger["available_position"] == 2
    assert (ledger["da_state"], ledger["failover_count"]) == ("degraded", 1)
    assert [(one["role"], one["is_active"], one["health"]) for one in ledger["layers"]] == [
        ("primary", False, "unavailable"),
        ("secondary", True, "healthy"),
        ("emergency", False, "healthy"),
    ]
    page = await setup.client.ok("GET", "/ledger/pending")
    assert (page["pending"], page["stuck"], [one["position"] for one in page["blobs"]]) == (1, 0, [2])
    assert (await setup.client.ok("GET", "/ledger/pending?stuck=true"))["blobs"] == []
    assert (await setup.client("GET", "/ledger/pending?limit=0")).status_code == 422


async def test_post_to_the_only_layer_ends_with_its_own_retries() -> None:
    async with with_layers((P,)) as setup:
        setup.layers[P].is_down = True
        async with asyncio.timeout(10):
            answer = await setup.client("POST", "/da/post", {"data_hex": HELLO})
        assert (answer.status_code, answer.json()["success"]) == (503, False)


async def test_too_many_concurrent_posts_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.coordinator.handlers.ledger.BLOBS_AT_ONCE_MAX", 2)
    async with with_layers() as setup:
        setup.layers[P].latency_ms = 200
        posts = [setup.client("POST", "/da/post", {"data_hex": f"{number:02x}"}) for number in range(3)]
        assert sorted(answer.status_code for answer in await asyncio.gather(*posts)) == [200, 200, 503]


async def test_ready_follows_active_layer(setup: LayeredCoordinator) -> None:
    for role, health, ready in ((P, "degraded", 503), (P, "unavailable", 503), (P, "healthy", 200)):
        setup.availability.state.observe(role, LayerHealth(health))
        assert (await setup.client("GET", "/ready")).status_code == ready
    await setup.fail_primary()
    assert (await setup.client("GET", "/ready")).status_code == 200, "a healthy fallback takes writes"
