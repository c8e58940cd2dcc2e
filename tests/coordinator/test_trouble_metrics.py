"""The metrics that show trouble, and the Prometheus alert rules on them."""

import re
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.api_client import ApiClient, FakeLender
from tests.coordinator.test_follower_health import LEASE_MS, SharedJournal, start_coordinator
from weft.coordinator.handlers.metrics import WRITER_ONLY
from weft.model.stripes import STRIPE_BYTES
from weft.testing import Cluster

DOCS = Path(__file__).parents[2] / "docs"
RULE_TESTS = Path(__file__).with_name("alert_tests.yml")
TROUBLE = ("weft_regions_unreachable", "weft_regions_damaged", "weft_jobs_failed", 'weft_node_up{node_id="a"}')


async def scrape(client: ApiClient) -> dict[str, float]:
    text = (await client("GET", "/metrics", accept="text/plain")).text
    return {name: float(value) for name, value in re.findall(r"^(\w.*) (\S+)$", text, re.MULTILINE)}


async def trouble(client: ApiClient) -> list[float | None]:
    return list(map((await scrape(client)).get, TROUBLE))


async def start_job(client: ApiClient, lender: FakeLender, *, temporary: bool) -> str:
    """Attach a new region as `weft run` does, and return the attachment's path."""
    await client.create_cluster(lender)
    await client.create_ready_region("r", 2, lender, temporary=temporary)
    opening = client.ok("POST", "/regions/r/attachments", {"mode": "exclusive", "holder": "h"})
    attachment = f"/regions/r/attachments/{(await client.advance_until_done(opening, lender))['attachment_id']}"
    (await client("POST", f"{attachment}/faults", {"job": {"name": "run/j", "command": "sort"}})).raise_for_status()
    return attachment


@pytest.mark.parametrize("outlives_job", [False, True])
async def test_job_fails_if_its_lender_restarts_unsuspected(client: ApiClient, outlives_job: bool) -> None:
    lender = FakeLender(client, "a")
    await client.advance_until_done(client("DELETE", await start_job(client, lender, temporary=True)))
    if outlives_job:
        await lender.report_extents()
    lender.restart()
    await lender.send_heartbeat()
    assert (await scrape(client))["weft_jobs_failed"] == (not outlives_job)


async def test_metrics_follow_the_failure_of_a_lender(client: ApiClient) -> None:
    lender = FakeLender(client, "a")
    attachment = await start_job(client, lender, temporary=False)
    assert await trouble(client) == [0, 0, 0, 1]
    client.clock.advance(11_000)
    assert await trouble(client) == [1, 0, 0, 0]
    await client.advance_until_done(client("DELETE", attachment))
    assert await trouble(client) == [1, 0, 1, 0]
    lender.restart()
    await lender.send_heartbeat()
    assert await trouble(client) == [0, 1, 1, 1]
    client.clock.advance(600_001)
    await client.ok("DELETE", "/nodes/a")
    await client("DELETE", "/regions/r")
    assert await trouble(client) == [0, 0, 0, None]


async def test_memory_is_exported_for_live_lenders(client: ApiClient) -> None:
    async def series() -> dict[str, float]:
        return {name: value for name, value in (await scrape(client)).items() if name.startswith("weft_node_")}

    lender = FakeLender(client, "a")
    lender.counters = {"spilled_bytes": 4_096}
    await client.create_cluster(lender, FakeLender(client, "borrower", lend_stripes=0))
    await client.create_ready_region("r", 2, lender)
    load = {"cpu_free": 1, "ram_free_mb": 3, "gpu_free": 0, "latency_ms": 0, "io_pressure": 0}
    await client.ok("POST", "/node/a/stats", load)
    assert await series() == {
        'weft_node_up{node_id="a"}': 1,
        'weft_node_memory_bytes{node_id="a"}': 8 << 30,
        'weft_node_available_bytes{node_id="a"}': 3 << 20,
        'weft_node_lent_bytes{node_id="a"}': 64 * STRIPE_BYTES,
        'weft_node_reserved_bytes{node_id="a"}': 2 * STRIPE_BYTES,
        'weft_node_spilled_bytes{node_id="a"}': 4_096,
    }
    client.clock.advance(11_000)
    assert await series() == {'weft_node_up{node_id="a"}': 0}


async def test_only_the_writer_exports_what_heartbeats_report() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer, start_coordinator(journal, "other") as follower:
        await writer.create_cluster(FakeLender(writer, "a"))
        await follower.ok("GET", f"/health?at_least={await journal.tail()}")
        assert ((await scrape(writer))["weft_writer"], await trouble(writer)) == (1, [0, 0, 0, 1])
        journal.is_down = True
        writer.clock.advance(LEASE_MS)
        for client in (follower, writer):
            values = await scrape(client)
            assert (values["weft_writer"], values["weft_nodes"], await trouble(client)) == (0, 1, [None] * 4)
            assert not values.keys() & {"weft_nodes_silent", "weft_lent_bytes", 'orchd_nodes{status="online"}'}
        journal.is_down = False


@pytest.fixture
def metrics_of_member() -> str:
    with closing(Cluster(1, agents=0, members=4)) as cluster:
        cluster.start()
        assert cluster.loop.run_until(lambda: cluster.host.state and cluster.host.coordinator.writer.is_leader, 30)
        return cluster.host.coordinator.metrics.text()


async def test_rules_use_existing_metrics_and_are_tested_and_documented(
    client: ApiClient, metrics_of_member: str
) -> None:
    rules = (DOCS / "alerts.yml").read_text()
    known = set(re.findall(r"# HELP (\w+)", client.coordinator.metrics.text() + metrics_of_member))
    assert set(re.findall(r"weft_\w+", rules)) <= known
    assert [prefix for prefix in WRITER_ONLY if not any(name.startswith(prefix) for name in known)] == []
    for path in (RULE_TESTS, DOCS / "reference" / "nodes.md"):
        assert set(re.findall(r"Weft[A-Z]\w+", path.read_text())) == set(re.findall(r"alert: (\w+)", rules))


@pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool (on Debian: apt-get install prometheus)")
def test_promtool_accepts_rules_and_documented_configuration(tmp_path: Path) -> None:
    configuration = (DOCS / "reference" / "nodes.md").read_text().split("```yaml\n")[1].split("```")[0]
    (tmp_path / "prometheus.yml").write_text(configuration)
    (tmp_path / "weft-token").write_text("token")
    shutil.copy(DOCS / "alerts.yml", tmp_path)
    subprocess.run(["promtool", "check", "config", tmp_path / "prometheus.yml"], check=True, timeout=60)
    subprocess.run(["promtool", "test", "rules", RULE_TESTS], check=True, timeout=60)
