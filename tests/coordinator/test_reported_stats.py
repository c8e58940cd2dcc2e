"""Statistics that nodes and programs report: the scheduler uses them, and /metrics shows them."""

from typing import Any

from prometheus_client.utils import floatToGoString

from tests.api_client import ApiClient, FakeLender

STATS = {"cpu_free": 0.75, "ram_free_mb": 8_192.0, "latency_ms": 0.2, "io_pressure": 0.1}


async def heartbeat_with_stats(lender: FakeLender, **stats: float) -> None:
    body = lender.heartbeat_body()
    body["observations"]["stats"] = STATS | stats
    await lender.client.ok("POST", f"/nodes/{lender.node_id}/beat", body)


async def attach(client: ApiClient, lender: FakeLender) -> str:
    await client.create_ready_region("r", 1, lender)
    opening = client.ok("POST", "/regions/r/attachments", {"mode": "exclusive", "holder": "me"})
    path = f"/regions/r/attachments/{(await client.advance_until_done(opening, lender))['attachment_id']}"
    # Rates are measured from the first report on.
    await client.ok("POST", f"{path}/faults", {})
    return path


async def fault_metrics(client: ApiClient) -> tuple[float, float, float]:
    shown = await client.ok("GET", "/metrics")
    return shown["remote_fault_rate"], shown["remote_miss_ratio"], shown["avg_fault_latency_us"]


async def test_scheduler_uses_stats_from_heartbeats(client: ApiClient) -> None:
    busy, idle = FakeLender(client, "busy"), FakeLender(client, "idle")
    await client.create_cluster(busy, idle)
    workload = {"cpu_req": 0.2, "ram_req_mb": 1_024.0, "max_latency_ms": 10.0}
    assert (await client("POST", "/schedule", workload)).status_code == 404
    await heartbeat_with_stats(busy, cpu_free=0.1)
    await heartbeat_with_stats(idle)
    assert await client.ok("POST", "/schedule", workload) == {"node_id": "idle"}
    assert (await client.ok("GET", "/node/idle/stats"))["stats"] == STATS | {"gpu_free": 0.0}


async def test_posted_stats_override_heartbeats_until_restart(client: ApiClient, lender: FakeLender) -> None:
    posted = STATS | {"gpu_free": 2.0}
    await client.ok("POST", "/node/a/stats", posted)
    await heartbeat_with_stats(lender, cpu_free=0.5)
    assert (await client.ok("GET", "/node/a/stats"))["stats"] == posted
    lender.restart()
    await heartbeat_with_stats(lender, cpu_free=0.5)
    assert (await client.ok("GET", "/node/a/stats"))["stats"]["cpu_free"] == 0.5


async def test_metrics_count_faults_of_attachments(client: ApiClient, lender: FakeLender) -> None:
    path = await attach(client, lender)
    assert await fault_metrics(client) == (0.0, 0.0, 0.0)
    for _ in range(2):
        client.clock.advance(10_000)
        await lender.send_heartbeat()
    faults: dict[str, Any] = {"local_faults": 100, "remote_faults": 300, "remote_fault_us_sum": 6_000}
    await client.ok("POST", f"{path}/faults", faults)
    assert await fault_metrics(client) == (15.0, 0.75, 20.0)
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert "weft_remote_faults_per_second 15.0\n" in text
    await client.ok("DELETE", f"{path}?local_faults=100&remote_faults=400&remote_fault_us_sum=10000")
    assert await fault_metrics(client) == (0.0, 0.8, 25.0)
    assert (await client("POST", f"{path}/faults", faults)).status_code == 404


async def test_metrics_show_local_memory_of_attachments(client: ApiClient, lender: FakeLender) -> None:
    path = await attach(client, lender)
    report = {"budget_bytes": 800, "resident_bytes": 500, "evicted_pages": 7}
    await client.ok("POST", f"{path}/faults", report)
    (attachment,) = (await client.ok("GET", "/regions/r"))["attachments"]
    assert report.items() <= attachment["reported"].items()
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert all(f"weft_attached_{name} {floatToGoString(count)}\n" in text for name, count in report.items())


async def test_fault_rate_expires_without_reports(client: ApiClient, lender: FakeLender) -> None:
    path = await attach(client, lender)
    client.clock.advance(1_000)
    await client.ok("POST", f"{path}/faults", {"remote_faults": 10})
    assert (await fault_metrics(client))[0] == 10.0
    client.clock.advance(31_000)
    assert (await fault_metrics(client))[0] == 0.0


async def test_compressed_memory_is_shown_apart_from_the_report_that_earlier_clients_read(
    client: ApiClient, lender: FakeLender
) -> None:
    path = await attach(client, lender)
    use = {"size_bytes": 9, "memory_bytes": 3, "away_bytes": 5, "faults": 2}
    assert (await client.ok("POST", f"{path}/faults", {"resident_bytes": 7, "compressed": use}))["takes_compressed"]
    [attachment] = (await client.ok("GET", "/regions/r"))["attachments"]
    assert (attachment["compressed"], attachment["reported"]["resident_bytes"]) == (use, 7)
    assert "compressed" not in attachment["reported"]


async def listed_jobs(client: ApiClient) -> list[tuple[str, int]]:
    client.clock.advance(1_000)
    return [(row["name"], row["disk_bytes"]) for row in (await client.ok("GET", "/overview"))["jobs"]]


def disk_job(name: str = "run/sort", **more: Any) -> dict[str, Any]:
    return {"job": {"name": name, "command": "sort big", "disk_bytes": 5}, "holder": "here:1", **more}


async def test_job_on_its_disk_is_listed_until_its_last_report_or_silence(client):
    position = client.coordinator.writer.state.marks.position
    for name in ("run/ends", "run/killed"):
        await client.ok("POST", "/overview/jobs", disk_job(name))
    assert await listed_jobs(client) == [("run/ends", 5), ("run/killed", 5)]
    await client.ok("POST", "/overview/jobs", disk_job("run/ends", is_last=True))
    assert await listed_jobs(client) == [("run/killed", 5)]
    assert client.coordinator.writer.state.marks.position == position
    client.clock.advance(30_000)
    assert await listed_jobs(client) == []


async def test_job_that_has_got_a_region_is_listed_once(client, lender):
    path = await attach(client, lender)
    await client.ok("POST", "/overview/jobs", disk_job())
    await client.ok("POST", f"{path}/faults", {"job": disk_job()["job"] | {"disk_bytes": 7}})
    assert await listed_jobs(client) == [("run/sort", 7)]


async def test_reports_of_jobs_on_their_disks_are_bounded(client, monkeypatch):
    monkeypatch.setattr("weft.coordinator.liveness.disk_jobs.DISK_JOBS_MAX", 2)
    for name in ("run/a", "run/b", "run/a", "run/c"):
        await client.ok("POST", "/overview/jobs", disk_job(name))
    assert await listed_jobs(client) == [("run/a", 5), ("run/c", 5)]


async def test_job_is_in_the_overview_until_it_stops_reporting(client, lender):
    path = await attach(client, lender)
    job = {"name": "run/sort", "command": "sort big", "budget_bytes": 8, "remote_bytes": 5, "stalled": 0.25}
    assert (await client.ok("POST", f"{path}/faults", {"job": job}))["takes_job"]
    [attachment] = (await client.ok("GET", "/regions/r"))["attachments"]
    assert "job" not in attachment["reported"], "released clients refuse unknown fields there"
    [row] = (await client.ok("GET", "/overview"))["jobs"]
    unreported = dict.fromkeys(("local_bytes", "compressed_bytes", "disk_bytes", "fetches_per_page"), 0)
    assert row == {**job, **unreported, "holder": attachment["holder"]}
    client.clock.advance(31_000)
    assert (await client.ok("GET", "/overview"))["jobs"] == []
