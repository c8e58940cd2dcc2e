"""Each test breaks a rule of the product on purpose; the simulator must detect it within a few seeds."""

import asyncio
import itertools
import os
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from tests.simulation.sim import Simulation, SimulationFailedError
from weft.agent.extent_plan import Holdings
from weft.coordinator.handlers.events import EventHandlers
from weft.coordinator.liveness.placement_nodes import Roster
from weft.coordinator.liveness.sweep import Sweep
from weft.coordinator.repair import object_repair as repair
from weft.coordinator.scheduling.ready_engines import Bindings
from weft.coordinator.scheduling.session_slots import Jobs
from weft.coordinator.writer.idempotency import RepeatWindow
from weft.coordinator.writer.leader_election import LeaderElection
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.shipping import Shipping
from weft.ledger.core import attachment, dispatch, holdings, region
from weft.model import events
from weft.model.availability import Role
from weft.model.ids import Position
from weft.testing import layer_machines
from weft.testing.disk import Disk
from weft.testing.extent import ExtentDouble
from weft.testing.journal_server import JournalServer
from weft.testing.lender import LenderDouble
from weft.testing.object_store import StockDouble

SEEDS_MAX = 12


ALL_KINDS, LAYERED, PAIRED = (1, 2, 3, 0), (2, 0), (3, 0)


def first_violation(
    agents: int = 3,
    steps: int = 150,
    kinds: tuple[int, ...] = ALL_KINDS,
    *,
    uses_regions: bool = False,
    first_seed: int = 1,
) -> str:
    """Run seeds until one fails, and return its message.

    `first_seed` names one that fails, where the seeds before it are slow. When the simulation changes, another may.
    """
    seeds = (seed for seed in itertools.count(first_seed) if seed % 4 in kinds)
    for seed in itertools.islice(seeds, SEEDS_MAX):
        try:
            Simulation(seed, agents=agents, steps=steps, uses_regions=uses_regions).run()
        except SimulationFailedError as error:
            return error.what
    pytest.fail(f"{SEEDS_MAX} seeds did not detect it")


def test_unflushed_write_that_persists_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ExtentDouble, "take_back", lambda extent, lowest: None)
    violation = first_violation(agents=5, steps=250, uses_regions=True, first_seed=7)
    assert "given up by its writer" in violation or "replicas that differ" in violation


def test_missing_fence_of_attachment_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attachment, "touch_holders", lambda draft, region: None)
    assert "still let" in first_violation()


def test_agent_that_reports_fences_too_early_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = LenderDouble.raise_generation

    async def slowly(lender: LenderDouble, region_id: str, generation: int) -> None:
        await asyncio.sleep(1.0)
        await original(lender, region_id, generation)

    # An early report shows only while a fence is being raised, so every fence takes a second.
    monkeypatch.setattr(LenderDouble, "raise_generation", slowly)
    monkeypatch.setattr(Holdings, "generation", property(lambda holdings: holdings._target_generation))
    assert "still let" in first_violation(first_seed=4)


def test_disk_that_acknowledges_before_sync_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Disk, "__init__", _acknowledging_early(Disk.__init__))
    assert "the disk has" in first_violation()


def test_request_carried_out_twice_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RepeatWindow, "find", lambda window, cause: None)
    assert "was carried out at" in first_violation(steps=300)


def test_nondeterministic_event_application_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    count = itertools.count(1)
    original = dispatch.APPLICATIONS[events.RegionPlanned]

    def broken(draft: Any, event: events.RegionPlanned) -> None:
        original(draft, msgspec.structs.replace(event, at_ms=event.at_ms + next(count)))

    monkeypatch.setitem(dispatch.APPLICATIONS, events.RegionPlanned, broken)
    assert "is not what its log implies" in first_violation()


@pytest.mark.long
def test_memory_that_is_not_freed_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(draft: Any, gone: Any) -> None:
        for node_id in holdings.holders(draft, gone):
            held = draft.holdings.get(node_id) or ()
            draft.holdings.put(node_id, tuple(other for other in held if other != gone.region_id))

    monkeypatch.setattr(region, "release_holdings", broken)
    assert "is charged with" in first_violation()


def test_second_exclusive_attachment_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attachment, "_close_others", lambda view, region, command: [])
    assert "one of them exclusive" in first_violation()


def test_sweep_that_marks_no_node_offline_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Sweep, "_lost_nodes", lambda sweep: [])
    assert "does not run and is" in first_violation(first_seed=3)


def test_decreasing_fence_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = attachment._set_attachments

    def broken(draft: Any, region: Any, attachment_ids: Any, generation: Any) -> None:
        original(draft, region, attachment_ids, generation)
        if not attachment_ids and (row := draft.regions.get(region.region_id)) is not None:
            draft.regions.put(region.region_id, msgspec.structs.replace(row, floor=1))

    monkeypatch.setattr(attachment, "_set_attachments", broken)
    assert "fell from" in first_violation()


@pytest.mark.long
def test_empty_healing_plan_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = repair.plan
    monkeypatch.setattr(repair, "plan", lambda *given: msgspec.structs.replace(original(*given), copies=()))
    assert "copies" in first_violation()


@pytest.mark.long
def test_reported_but_missing_copy_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(stock: StockDouble, *copy: Any) -> None:
        return None

    monkeypatch.setattr(StockDouble, "fetch", broken)
    assert "the state says" in first_violation()


@pytest.mark.long
def test_uncounted_slot_reservation_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Jobs, "promised", property(lambda jobs: {}))
    assert "were given slots of" in first_violation(steps=300)


@pytest.mark.long
def test_reservation_kept_after_report_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Jobs, "settle", lambda *_: None)
    violation = first_violation(steps=300)
    assert "was refused while" in violation or "are promised" in violation


@pytest.mark.long
def test_job_revived_after_node_loss_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Jobs, "find", lambda jobs, placement_id, aside: jobs._known(placement_id))
    assert "was lost with its node" in first_violation(steps=300)


@pytest.mark.long
def test_work_for_excluded_node_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Roster, "aside", lambda roster: {})
    assert "was sent to" in first_violation(steps=300)


@pytest.mark.long
def test_binding_to_lost_engine_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bindings, "on_merged", lambda *_: None)
    assert "is bound to" in first_violation(steps=300)


def test_missing_event_in_stream_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original, count = EventHandlers._format, itertools.count(1)

    def broken(watch: EventHandlers, sealed: Any, seen: int | None) -> bytes:
        return b"" if next(count) % 40 == 0 else original(watch, sealed, seen)

    monkeypatch.setattr(EventHandlers, "_format", broken)
    assert "was handed" in first_violation()


def test_acknowledgement_without_layer_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(shipping: Shipping, position: Any) -> None:
        return None

    monkeypatch.setattr(Shipping, "reached", broken)
    assert "no layer has it" in first_violation(kinds=LAYERED)


@pytest.mark.long
def test_cursor_that_skips_outage_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    advance = Cursors.advance
    monkeypatch.setattr(Cursors, "advance", lambda cursors, _, batches: advance(cursors, Role.PRIMARY, batches))
    assert "the primary has nothing for" in first_violation(kinds=LAYERED, steps=300)


def test_witness_that_answers_before_sync_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = layer_machines._SlowBlobStore.__init__

    def never_syncs(store: Any, log: Any, machine: Any) -> None:
        original(store, log, machine)
        store.synced_bytes = log.size_bytes

    def lose_unsynced(store: Any, rng: Any) -> None:
        os.truncate(store.log.path, store.synced_bytes)
        store.log.close()

    monkeypatch.setattr(layer_machines._SlowBlobStore, "__init__", never_syncs)
    monkeypatch.setattr(layer_machines._SlowBlobStore, "crash", lose_unsynced)
    assert "that its disk has not" in first_violation(kinds=LAYERED, steps=300)


def test_journal_that_accepts_deposed_writer_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    original = JournalServer.append

    async def broken(server: JournalServer, sealed: Any, expected: Any) -> None:
        await original(server, sealed, Position(len(server.disk.rows)))

    monkeypatch.setattr(JournalServer, "append", broken)
    monkeypatch.setattr(LeaderElection, "_lease_holds", lambda terms: True)
    assert first_violation(kinds=PAIRED, steps=300)


def _acknowledging_early(original: Callable[..., None]) -> Callable[..., None]:
    def broken(disk: Disk, *args: Any, **named: Any) -> None:
        original(disk, *args, **named)
        disk.lies = True

    return broken


def test_heartbeats_in_a_loop_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repair.ObjectRepair, "has_news", lambda *_: True)
    assert "heartbeats without news" in first_violation(steps=20)
