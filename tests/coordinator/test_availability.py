"""When a write is acknowledged while availability layers keep copies of the log, and how it fails otherwise."""

import asyncio

import pytest

from harness.core import register_node
from tests.api_client import ApiClient, node_body, running_coordinator
from tests.availability.lab import INTERVAL_MS, POLICY, KeptJournal, Lab
from tests.coordinator.outages import NO_TIMER, SHORT_TIMEOUTS, E, P, S
from weft.ledger.availability.layer import LayerHealth
from weft.ledger.availability.shipping import Shipping
from weft.model.availability import Acknowledgement, LayerStanding
from weft.model.batch import SealedBatch
from weft.model.commands import DrainNode
from weft.model.errors import BatchTooLarge, NoLayer, NotAvailableYet, Unavailable
from weft.model.ids import NodeId, Position
from weft.testing.faults import Fault


async def test_large_batch_is_split_to_fit_layer(lab: Lab) -> None:
    lab.primary.blob_bytes_max = 4_000  # type: ignore[misc]
    await lab.serve_cluster()
    await asyncio.gather(*(lab.register(number) for number in range(60)))
    tail = await lab.journal.tail()
    assert lab.positions(P) == list(range(1, tail + 1))
    assert max(len(blob) for _, blob in lab.primary._blobs) <= 4_000
    with pytest.raises(BatchTooLarge, match="split the request"):
        await lab.write(register_node("n", hostname="h" * 4_000), "too much")
    await lab.register(60)
    assert lab.positions(P)[-1] == tail + 1


@pytest.mark.lab(roles=[P])
async def test_refused_blob_is_logged_once(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    lab.primary.blob_bytes_max = 100  # type: ignore[misc]
    lab.availability.shipping.__class__ = type("Old", (Shipping,), {"batch_bytes_max": 2**20})
    with pytest.raises(NotAvailableYet, match="at most 100 bytes"):
        await lab.register(1)
    logged = [line for line in lab.log.getvalue().splitlines() if "did not accept a blob" in line]
    assert len(logged) == 1
    assert "at most 100 bytes" in logged[0]


async def test_without_layers_commit_acknowledges_write(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    assert client.coordinator.availability is None
    ledger = await client.ok("GET", "/ledger")
    assert (ledger["acknowledgement"], ledger["layers"], ledger["da_state"]) == ("committed", [], None)
    assert ledger["available_position"] == ledger["committed_position"] > 0


async def test_write_is_acknowledged_once_primary_has_batch(lab: Lab) -> None:
    await lab.serve()
    lab.primary.latency_ms = 500
    began_s = lab.loop.time()
    await lab.create_cluster()
    answer = await lab.register(1)
    assert lab.loop.time() - began_s >= 1.0
    assert lab.positions(P) == list(range(1, answer.position + 1)), "every batch from the first one on, in order"


@pytest.mark.lab(roles=[P])
async def test_write_without_working_layer_has_no_effect(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER)
    await lab.tick("xxx")
    position, began_s = lab.coordinator.writer.state.marks.position, lab.loop.time()
    with pytest.raises(NoLayer):
        await lab.register(1)
    assert (lab.loop.time(), await lab.journal.tail()) == (began_s, position)
    assert list(lab.coordinator.writer.state.nodes.values()) == []


async def test_committed_write_without_layer_times_out_with_position(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    lab.primary.is_down = True
    with pytest.raises(NotAvailableYet) as refusal:
        await lab.register(1)
    assert refusal.value.position == await lab.journal.tail()
    assert lab.availability.state.now.available == refusal.value.position - 1
    assert [found.node_id for found in lab.coordinator.writer.state.nodes.values()] == ["n1"], "it was committed"
    # A repeated request must not be acknowledged either, although the deduplication window has its answer.
    with pytest.raises(NotAvailableYet):
        await lab.register(1)
    lab.primary.is_down = False
    assert (await lab.register(1)).position == refusal.value.position
    assert lab.positions(P)[-1] == refusal.value.position


@pytest.mark.lab(roles=[P])
async def test_repeated_request_is_answered_while_no_layer_works(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    first = await lab.register(1)
    lab.primary.is_down = True
    with pytest.raises(NotAvailableYet) as refusal:
        await lab.register(2)
    await lab.tick("xxx")
    with pytest.raises(NoLayer):
        await lab.register(3)
    assert await lab.register(1) == first
    with pytest.raises(NotAvailableYet) as again:
        await lab.register(2)
    assert again.value.position == refusal.value.position == await lab.journal.tail()


@pytest.mark.lab(roles=[P, S])
async def test_repeat_of_late_commit_reports_its_position(lab: Lab) -> None:
    class Late(KeptJournal):
        """Takes longer to append one batch than the timeout allows."""

        late_s = 0.0

        async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
            await asyncio.sleep(self.late_s)
            await super().append(sealed, expected_position)

    lab.journal = Late()
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    lab.primary.is_down = True
    with pytest.raises(NotAvailableYet):
        await lab.register(1)
    # Not a whole number of seconds, at which later commands would be refused too, and not within the first second.
    lab.journal.late_s = 2.5
    with pytest.raises(Unavailable, match="may still commit"):
        await lab.register(2)
    tail = await lab.journal.tail()
    with pytest.raises(NotAvailableYet) as refusal:
        await lab.register(2)
    assert refusal.value.position == await lab.journal.tail() == tail + 1


async def test_command_without_effect_waits_for_earlier_batches(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    await lab.register(1)
    lab.primary.is_down = True
    drain = DrainNode(node_id=NodeId("n1"))
    for request in ("first", "second"):
        with pytest.raises(NotAvailableYet):
            await lab.write(drain, request)
    tail = await lab.journal.tail()
    lab.primary.is_down = False
    assert (await lab.write(drain, "third")).position == tail == lab.positions(P)[-1]


async def test_unshipped_batches_block_further_commits(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    lab.primary.is_down = True
    outcomes = []
    for number in range(4):
        try:
            await lab.register(number)
        except (NotAvailableYet, NoLayer) as error:
            outcomes.append(type(error))
    assert outcomes == [NotAvailableYet, NotAvailableYet, NoLayer, NoLayer]
    assert len(list(lab.coordinator.writer.state.nodes.values())) == 2, "refused writes had no effect"


@pytest.mark.lab(roles=[P])
async def test_committed_mode_acknowledges_without_layer_and_ships_later(lab: Lab) -> None:
    policy = POLICY.__class__(interval_ms=INTERVAL_MS, acknowledgement=Acknowledgement.COMMITTED)
    lab.primary.is_down = True
    await lab.serve_cluster(policy)
    began_s = lab.loop.time()
    await lab.register_each(range(20))
    assert lab.loop.time() - began_s < 1.0
    assert lab.availability.state.now.unshipped == await lab.journal.tail()
    lab.primary.is_down = False
    await lab.availability.state.until(lambda now: now.unshipped == 0 and now.standing is LayerStanding.HEALTHY)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(on_disk=True)
async def test_cursors_that_cannot_be_stored_lose_nothing(lab: Lab) -> None:
    await lab.serve_cluster(POLICY, SHORT_TIMEOUTS)
    await lab.fail_over()
    lab.availability.notes._connection.execute("PRAGMA query_only = ON")
    await lab.register(1)
    await lab.kill()
    lab.primary.is_down = False
    await lab.serve()
    await lab.register(2)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


async def test_layer_failure_delays_shipping_without_loss(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.fails_before = Fault.after(0)
    await lab.register(1)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


async def test_health_endpoints_report_each_standing() -> None:
    reports = {}
    async with running_coordinator(layers=Lab(roles=[P, S, E]).layers, availability=NO_TIMER) as client:
        board = client.coordinator.availability.state
        for role, layer_health in (
            (P, "healthy"),
            (P, "unavailable"),
            (P, "unavailable"),
            (P, "unavailable"),
            (S, "unavailable"),
            (E, "unavailable"),
            (P, "healthy"),
            (P, "healthy"),
        ):
            board.observe(role, LayerHealth(layer_health))
            status = await client.ok("GET", "/fallback/status")
            health = await client.ok("GET", "/health")
            ready = await client("GET", "/ready")
            reports[health["da_state"]] = (
                status["current_status"],
                health["status"],
                health["da_health"],
                ready.status_code,
            )
        await client.create_cluster()
        assert (await client.ok("POST", "/nodes", node_body(1)))["cluster_nodes"] == 1
    assert reports == {
        "healthy": ("primary_healthy", "healthy (routing: primary)", "Ok(Healthy)", 200),
        "warning": ("primary_degraded", "degraded (routing: primary)", "Ok(Unavailable)", 503),
        "degraded": ("fallback_secondary", "degraded (routing: secondary)", "Ok(Healthy)", 200),
        "emergency": ("fallback_emergency", "degraded (routing: emergency)", "Ok(Healthy)", 200),
        "unavailable": ("unavailable", "unavailable", "Ok(Unavailable)", 503),
        "recovering": ("primary_degraded", "degraded (routing: primary)", "Ok(Healthy)", 200),
    }
