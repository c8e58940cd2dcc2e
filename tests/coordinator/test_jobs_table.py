"""The coordinator's memory of jobs, requests and pools is bounded."""

import pytest

from harness.fakes import FakeClock
from weft.coordinator.liveness.pool_and_load_reports import POOLS_PER_NODE_MAX, NodeObservations
from weft.coordinator.scheduling.session_slots import Jobs
from weft.ledger.core.engine_choice import Candidate, JobNeeds
from weft.model.engine_pool import PoolSnapshot, ReplicaKey
from weft.model.errors import PlacementNotFound
from weft.model.ids import NodeId, PlacementId


def test_oldest_jobs_and_sessions_are_dropped_first() -> None:
    jobs = Jobs(FakeClock(), jobs_max=2, sessions_max=2)
    pool = PoolSnapshot(pool_id="p", ready=True, slots_free=9, slots_total=9)
    candidate = Candidate(NodeId("a"), pool, 0, 0)
    for name in "xyz":
        jobs.promise(PlacementId(name), candidate, JobNeeds(), session=name)
    assert len(jobs) == 2
    assert jobs.promised == {(NodeId("a"), "p", "r0"): (3, 0)}, "a slot stays reserved until the next heartbeat"
    with pytest.raises(PlacementNotFound):
        jobs.find(PlacementId("x"), {})
    assert jobs.session_preference("x") == (None, None)
    assert jobs.session_preference("z") == ("a", None)


def test_remembered_requests_are_bounded() -> None:
    jobs = Jobs(FakeClock(), jobs_max=2)
    for name in "xyz":
        jobs.note_request(name, jobs.keep_fixed(PlacementId(name), "default", "r0"))
    assert [jobs.find_repeat(name) for name in "xyz"] == [None, "y", "z"]


def test_replicas_per_node_are_bounded() -> None:
    observations = NodeObservations()
    pools = [
        PoolSnapshot(pool_id=f"p{number:05}", ready=True, slots_free=1, slots_total=1)
        for number in range(POOLS_PER_NODE_MAX + 5)
    ]
    observations.store_pools(NodeId("a"), pools)
    assert [pool_id for pool_id, _ in observations.pools_of(NodeId("a"))] == [one.pool_id for one in pools][
        :POOLS_PER_NODE_MAX
    ]


def test_slot_stays_reserved_until_its_replica_is_reported() -> None:
    reported: list[tuple[str, list[ReplicaKey] | None]] = []
    observations = NodeObservations()
    observations.on_pools(lambda node_id, seats: reported.append((node_id, None if seats is None else sorted(seats))))
    one, two, three = (
        PoolSnapshot(pool_id=name, ready=True, slots_free=1, slots_total=1) for name in ("one", "two", "three")
    )
    node_id, seats = NodeId("a"), [one.replica_key, two.replica_key, three.replica_key]
    assert not observations.store_some_pools(node_id, [one], seats), "two of them are not known yet"
    assert observations.store_some_pools(node_id, [two, three], seats)
    assert dict(observations.pools_of(node_id)) == {pool.replica_key: pool for pool in (one, two, three)}
    assert observations.store_some_pools(node_id, [three], seats[1:]), "a seat that is not listed is removed"
    assert list(observations.pools_of(node_id)) == seats[1:]
    assert reported == [
        ("a", [one.replica_key]),
        ("a", sorted(seats[1:])),
        ("a", sorted([one.replica_key, three.replica_key])),
    ]
    jobs = Jobs(FakeClock())
    for pool in (two, three):
        jobs.promise(PlacementId(pool.pool_id), Candidate(node_id, pool, 0, 0), JobNeeds(), None)
    jobs.settle(node_id, [three.replica_key])
    assert [key[1] for key in jobs.promised] == ["two"]
    jobs.settle(node_id)
    assert not jobs.promised


def test_remembered_ended_jobs_are_bounded() -> None:
    jobs = Jobs(FakeClock(), jobs_max=2)
    for name in "xyz":
        jobs.keep_fixed(PlacementId(name), "default", "r0")
        jobs.end(PlacementId(name))
    for name in "yz":
        jobs.end(PlacementId(name))
        assert PlacementId(name) in jobs, "ids are never reused"
    with pytest.raises(PlacementNotFound):
        jobs.end(PlacementId("x"))
