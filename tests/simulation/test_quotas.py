"""Concurrent requests never exceed a quota: across a failover on a shared journal, and on a chain."""

import asyncio
from contextlib import closing

import pytest

from tests.simulation.sim import Simulation, SimulationFailedError
from weft.api.client.flow import run_async
from weft.ledger.core import region
from weft.model.errors import QuotaExceeded
from weft.model.stripes import STRIPE_BYTES
from weft.testing.cluster import Cluster, question, questions
from weft.testing.coordinator_machine import HOSTNAME
from weft.testing.network import SimulatedHttp

SHARED_JOURNAL = 3


@pytest.mark.parametrize("coordinators", [{"paired": True}, {"members": 4}], ids=["shared journal", "chain"])
def test_racing_requests_fill_a_quota_exactly_across_a_failover(coordinators):
    with closing(Cluster(1, agents=2, **coordinators)) as cluster:
        cluster.start()
        assert cluster.loop.run_until(lambda: len(cluster.online()) == 2, 60)
        program, first = cluster.program("p"), cluster.host
        cluster.do(program, cluster.ask(program, question("set_quota", user="ada", size_bytes=40 * STRIPE_BYTES)))

        async def plan(number):
            await asyncio.sleep(number // 8)
            http = SimulatedHttp(cluster.network, program, HOSTNAME, f"ada@host{number}")
            body = {"name": f"r{number}", "size_bytes": STRIPE_BYTES, "replicas": 2}
            try:
                await run_async(question("plan_region", timeout_s=120, **body), http, program.clock, program.rng)
            except QuotaExceeded:
                return False
            return True

        requests = [program.spawn(plan(number)) for number in range(32)]
        assert cluster.loop.run_until(lambda: len(first.state.regions) > 0, 10)
        assert len(first.state.regions) < 20
        first.kill(silently=True)
        assert cluster.loop.run_until(lambda: all(request.done() for request in requests), 200)
        assert cluster.host is not first
        assert sum(request.result() for request in requests) == len(cluster.host.state.regions) == 20
        (ada,) = cluster.do(program, cluster.ask(program, questions.quotas())).users
        assert ada.held_bytes == ada.quota_bytes


@pytest.mark.parametrize("members", [0, 4], ids=["shared journal", "chain"])
def test_quotas_hold_among_random_faults(members):
    counts = Simulation(SHARED_JOURNAL, agents=4, steps=160, uses_quotas=True, members=members).run().counts
    assert min(counts["OverQuota"], counts["RegionPlanned"]) > 3
    assert counts["TermOpened"] > 2


def test_ignored_quota_is_detected(monkeypatch):
    monkeypatch.setattr(region, "check_quota", lambda *_: None)
    with pytest.raises(SimulationFailedError, match="with a quota of"):
        Simulation(SHARED_JOURNAL, agents=4, steps=160, uses_quotas=True).run()
