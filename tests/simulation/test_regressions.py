"""Regression tests for defects that the simulator found."""

import asyncio
from collections import Counter

import pytest

from tests.api_client import FakeLender, running_coordinator
from tests.simulation.invariants import Judge
from tests.simulation.observer import ObservedCluster
from tests.simulation.sim import Simulation
from weft.api.client.endpoint_list import Directory
from weft.api.endpoints import EndpointList
from weft.api.regions import FaultsBody
from weft.client.regions.region_layout import first_settled_generation
from weft.coordinator.handlers.attachments import AttachmentHandlers
from weft.coordinator.limits import Limits
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.writer.idempotency import format_cause
from weft.ledger.journal import MemoryJournal
from weft.model.batch import SealedBatch
from weft.model.commands import RequestReceipt
from weft.model.ids import Cause, NodeId, Position, RegionName
from weft.model.node import NodeStatus
from weft.model.region import RegionState
from weft.model.stripes import STRIPE_BYTES
from weft.testing import Cluster
from weft.testing.cluster import question, questions
from weft.testing.coordinator_machine import HOSTNAME
from weft.testing.layer_machines import WitnessMachine


@pytest.mark.parametrize("cloud", [False, True])
def test_node_joins_despite_concurrent_cluster_destruction(cloud: bool) -> None:
    for seed in range(6):
        cluster = Cluster(seed, agents=2, cloud=cloud)
        cluster.host.disk.sync_s = 0.05 * (seed + 1)
        cluster.start()
        program = cluster.program("p")
        for _ in range(3):
            cluster.loop.run_until(lambda: _is_founded(cluster), 5)  # noqa: B023
            program.spawn(cluster.ask(program, question("destroy_cluster", timeout_s=0.5)))
            cluster.loop.run_for(0.01)
        cluster.loop.run_for(2)
        if not _is_founded(cluster):
            cluster.do(program, cluster.ask(program, question("found_cluster", name="weft")))
        online = cluster.loop.run_until(lambda: len(cluster.online()) == 2, 60)  # noqa: B023
        failures = [failure for machine in cluster.machines.values() for failure in machine.failures]
        cluster.close()
        assert not failures
        assert online


def _is_founded(cluster: Cluster) -> bool:
    state = cluster.host.state
    return state is not None and state.cluster is not None


def test_new_writer_detects_node_lost_during_failover() -> None:
    cluster = Cluster(1, agents=4, paired=True)
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 4, 30)
    cluster.host.kill()
    cluster.machines["n1"].kill()
    missed = cluster.loop.run_until(lambda: _status(cluster, "n1") is NodeStatus.OFFLINE, 90)
    cluster.close()
    assert missed


def test_node_lost_after_unshipped_heartbeat_is_detected() -> None:
    cluster = Cluster(1, agents=3, layered=True)
    cluster.start()
    joined = cluster.loop.run_until(lambda: _incarnation(cluster, "n1") is not None, 30)
    for machine in _witnesses(cluster):
        machine.sync_s = 60.0
    cluster.machines["n1"].kill()
    cluster.loop.run_for(30)
    for machine in _witnesses(cluster):
        machine.mend()
    missed = cluster.loop.run_until(lambda: _status(cluster, "n1") is NodeStatus.OFFLINE, 90)
    cluster.close()
    assert joined
    assert missed


def test_heartbeat_during_slow_sweep_keeps_node_online() -> None:
    # The sweep is so rare that both nodes exceed their timeout in the same one.
    cluster = Cluster(1, agents=8, layered=True, limits=Limits(sweep_ms=10_000))
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 8, 30)
    silent = {"n1", "n2"}
    for name in silent:
        cluster.network.cut(name, HOSTNAME)
    cluster.loop.run_for(28)
    for machine in _witnesses(cluster):
        machine.sync_s = 4.0
    # The sweep marks one of them offline, and waits until a layer has that batch.
    assert cluster.loop.run_until(lambda: bool(_offline(cluster) & silent), 20)
    assert cluster.host.coordinator is not None
    (returned,) = silent - _offline(cluster)
    cluster.network.heal(returned, HOSTNAME)
    cluster.host.coordinator._beats.notice(NodeId(returned))
    cluster.loop.run_for(20)
    lost = [row for row in cluster.host.rows() if b"NodeLost" in row.body and returned.encode() in row.body]
    cluster.close()
    assert not lost


def test_batch_without_quorum_is_shipped_again_after_restart() -> None:
    cluster = ObservedCluster(1, agents=2, layered=True)
    cluster.start()
    layer_machines, judge = cluster.layer_machines, Judge(cluster)
    assert layer_machines is not None
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 2, 30)
    cluster.loop.run_for(3)
    layer_machines.primary.kill()
    layer_machines.emergency.kill()
    for validator in layer_machines.validators[1:]:
        validator.sync_s = 60.0
    for name in ("n0", "n1"):
        cluster.machines[name].kill()
        cluster.machines[name].start()
    cluster.loop.run_for(12)
    for validator in layer_machines.validators[1:]:
        validator.kill()
        validator.mend()
        validator.start()
    judge.look()
    commitments = [judge.commitment_of(batch.position) for batch in judge.batches]
    without_quorum = [
        one for one in commitments if layer_machines.validators[0].keeps(one) and not layer_machines.keeps(one)
    ]
    cluster.host.kill()
    cluster.host.start()
    cluster.loop.run_for(20)
    judge.look()
    coordinator = cluster.host.coordinator
    assert coordinator is not None
    assert coordinator.availability is not None
    shipped = coordinator.availability.state.now.available
    commitments = [judge.commitment_of(batch.position) for batch in judge.batches]
    kept = [layer_machines.keeps(one) for one in commitments[:shipped]]
    cluster.close()
    assert without_quorum
    assert all(kept)


def test_heartbeat_rate_is_normal_after_leader_returns() -> None:
    cluster = ObservedCluster(1, agents=4, paired=True)
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 4, 30)
    first = cluster.host
    for _ in range(2):
        writer = cluster.host
        assert writer.process is not None
        writer.process.pause()
        assert cluster.loop.run_until(lambda: cluster.host is not writer, 30)  # noqa: B023
        writer.process.resume()
        cluster.loop.run_for(15)
    before = cluster.observer.heartbeat_count
    cluster.loop.run_for(10)
    heartbeats = cluster.observer.heartbeat_count - before
    leads_again = cluster.host is first
    cluster.close()
    assert leads_again
    assert heartbeats < 100, "about one heartbeat of each node every three seconds"


def _offline(cluster: Cluster) -> set[str]:
    return {name for name in cluster.machines if _status(cluster, name) is NodeStatus.OFFLINE}


def _status(cluster: Cluster, name: str) -> NodeStatus | None:
    node = cluster.host.state.nodes.get(NodeId(name)) if cluster.host.state is not None else None
    return node.status if node is not None else None


def _incarnation(cluster: Cluster, name: str) -> int | None:
    node = cluster.host.state.nodes.get(NodeId(name)) if cluster.host.state is not None else None
    return node.incarnation if node is not None else None


def _witnesses(cluster: Cluster) -> list[WitnessMachine]:
    assert cluster.layer_machines is not None
    return [machine for machine in cluster.layer_machines.machines if isinstance(machine, WitnessMachine)]


class GatedJournal(MemoryJournal):
    gate: asyncio.Event | None = None

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        if self.gate is not None:
            await self.gate.wait()
        await super().append(sealed, expected_position)


async def test_node_removed_during_heartbeat_leaves_no_engines() -> None:
    journal = GatedJournal()
    async with running_coordinator(journal) as client:
        lender = FakeLender(client, "n0")
        await client.create_cluster(lender)
        await client.ok("POST", "/regions", {"name": "r", "size_bytes": 4096})
        await lender.send_heartbeat()
        journal.gate = asyncio.Event()
        removing = asyncio.ensure_future(client("DELETE", "/nodes/n0"))
        await client.settle()
        body = lender.heartbeat_body()
        body["observations"]["pools"] = [{"pool_id": "p0", "ready": True, "slots_free": 1, "slots_total": 1}]
        heartbeat = asyncio.ensure_future(client("POST", "/nodes/n0/beat", body))
        await client.settle()
        journal.gate.set()
        assert (await removing).status_code == 200
        assert (await heartbeat).status_code == 404
        assert dict(client.coordinator._observations.pools) == {}


def test_copy_waits_for_a_writer_that_attached_before_it_had_memory() -> None:
    cluster = Cluster(1, agents=2)
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 2, 30)
    program, state = cluster.program("p"), cluster.host.state
    assert state is not None

    def ask(flow):
        return cluster.do(program, cluster.ask(program, flow))

    def region():
        (only,) = state.regions.values()
        return only

    ask(questions.plan_region("r", STRIPE_BYTES, 1))
    cluster.loop.run_for(5)
    (holder,) = {replica.node_id for replica in region().holders()}
    (taker,) = (machine.process for name, machine in cluster.machines.items() if name != holder)
    taker.pause()
    ask(question("drain_node", node_id=holder))
    assert cluster.loop.run_until(lambda: bool(region().copies), 5)
    opened = ask(questions.attach("r", "exclusive", "p"))
    taker.resume()
    for generation in (first_settled_generation(opened.region.layout), opened.region.layout.generation):
        assert [copy.is_filling for copy in region().copies] == [False]
        ask(questions.tell_faults("r", opened.attachment_id, FaultsBody(layout_generation=generation)))
        cluster.loop.run_for(5)
    assert not region().copies
    cluster.close()


@pytest.mark.parametrize("returning", ["source", "target"])
def test_surplus_replica_stays_only_while_every_holder_is_offline(returning: str) -> None:
    simulation = Simulation(1, agents=2)
    cluster = simulation.cluster
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 2, 30)
    program, state = cluster.program("p"), cluster.host.state
    assert state is not None

    def holders() -> list[str]:
        return [replica.node_id for region in state.regions.values() for replica in region.layout.extents()[0].replicas]

    cluster.do(program, cluster.ask(program, questions.plan_region("r", STRIPE_BYTES, 1)))
    assert cluster.loop.run_until(lambda: all(one.state is RegionState.READY for one in state.regions.values()), 30)
    cluster.do(program, cluster.ask(program, questions.seal("r")))
    # The source stays, because this reader never reports that it uses the new layout.
    cluster.do(program, cluster.ask(program, questions.attach("r", "read", "p")))
    cluster.do(program, cluster.ask(program, question("drain_node", node_id=holders()[0])))
    assert cluster.loop.run_until(lambda: len(holders()) == 2, 10)
    source, target = holders()
    assert simulation._extent_unrest(state) == "extents of region r are being moved"

    for name in (source, target):
        cluster.network.cut(name, HOSTNAME)
    cluster.loop.run_for(120)
    assert _offline(cluster) == {source, target}
    assert holders() == [source, target]
    assert simulation._extent_unrest(state) is None

    returned = source if returning == "source" else target
    cluster.network.heal(returned, HOSTNAME)
    assert cluster.loop.run_until(lambda: holders() == [returned], 60)
    assert [region.lost_extents for region in state.regions.values()] == [()]
    cluster.close()


def test_node_asks_again_for_endpoints_that_a_follower_lacked(monkeypatch: pytest.MonkeyPatch) -> None:
    take_in, answers_with_newcomer = Directory._take_in, Counter[Directory]()

    def lag_once(directory: Directory, answer: EndpointList) -> EndpointList:
        answers_with_newcomer[directory] += "n1" in answer.endpoints
        return directory._listed if answers_with_newcomer[directory] == 1 else take_in(directory, answer)

    monkeypatch.setattr(Directory, "_take_in", lag_once)
    cluster = Cluster(1, agents=2)
    cluster.start_hosts()
    cluster.machines["n0"].start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 1, 30)
    cluster.loop.run_for(5)
    (of_first,) = answers_with_newcomer
    cluster.machines["n1"].start()
    cluster.loop.run_for(30)
    cluster.close()
    assert "n1" in of_first._listed.endpoints
    assert answers_with_newcomer[of_first] == 2, "it stops asking once it has the list"


def test_grant_waits_for_lender_that_is_heard_again_while_replicas_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ObservedCluster(1, agents=3)
    cluster.start()
    assert cluster.loop.run_until(lambda: len(cluster.online()) == 3, 30)
    program, coordinator = cluster.program("p"), cluster.host.coordinator
    assert coordinator is not None
    cluster.do(program, cluster.ask(program, questions.plan_region("r", 3 * STRIPE_BYTES, 3)))
    cluster.loop.run_for(5)
    cluster.do(program, cluster.ask(program, questions.attach("r", "exclusive", "p")))
    floors_before = dict(cluster.observer.floors_promised)
    cluster.network.cut("n0", HOSTNAME)
    assert cluster.loop.run_until(lambda: "n0" in coordinator._beats.silent(), 30)
    drop_unequal = AttachmentHandlers._drop_unequal

    async def drop_and_hear(handlers: AttachmentHandlers, name: RegionName) -> None:
        await drop_unequal(handlers, name)
        cluster.network.heal("n0", HOSTNAME)
        coordinator._beats.notice(NodeId("n0"))

    monkeypatch.setattr(AttachmentHandlers, "_drop_unequal", drop_and_hear)
    cluster.do(program, cluster.ask(program, questions.attach("r", "exclusive", "p", takeover=True)))
    cluster.close()
    assert cluster.observer.breaches == []
    assert [floor > floors_before[lender] for lender, floor in cluster.observer.floors_promised.items()] == 3 * [True]


async def test_repeated_plan_is_recognized_after_observations_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_coordinator(MemoryJournal()) as client:
        await client.create_cluster(FakeLender(client, "n0"), FakeLender(client, "n1"))
        body, headers = {"name": "r", "size_bytes": 4096}, {"Weft-Request-Id": "once"}
        first = await client("POST", "/regions", body, **headers)
        monkeypatch.setattr(Reachability, "cut_off", lambda _: frozenset({NodeId("n1")}))
        again = await client("POST", "/regions", body, **headers)
        assert first.is_success
        assert again.is_success, again.text
        assert again.json()["region_id"] == first.json()["region_id"]


def test_repeated_request_for_receipt_is_recognized_after_placement_changed() -> None:
    def formatted(workload: bytes, node: str) -> str:
        command = RequestReceipt(workload_id=workload, blob_hash=workload, nodes=(node,))
        return format_cause(Cause(request_id="once", named=True), command)

    assert formatted(b"one", "a") == formatted(b"one", "b") != formatted(b"two", "a")
