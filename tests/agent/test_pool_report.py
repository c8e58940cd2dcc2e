"""Reports of engine pools that exceed the size of one heartbeat: they are split, and every pool is reported."""

import asyncio
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from tests.agent.local_cluster import LocalCluster, found_coordinator, until
from tests.agent.test_cloud_settings import DEADLINE_S, cloud, nodes, wait_for_node
from weft.agent.pool_report import BEAT_POOLS_BYTES_MAX, PoolReport, PoolReporter
from weft.api.client.interfaces import Request, Response
from weft.api.engine_nodes import PoolBody, PoolNodeInfo
from weft.api.route import BODY_BYTES_MAX
from weft.runtime.engines.handoff_files import FILE_BYTES_MAX, Handoff, write_handoff

pytestmark = pytest.mark.coordinator(home=False)

COUNT = 22
MODELS = [f"{number:03}{'m' * 250}" for number in range(240)]


def engine(directory: Path, number: int, *, slots_free: int = 4, models: Iterable[str] = MODELS) -> Path:
    """Write a handoff file of nearly the largest size."""
    handoff = Handoff(
        url=f"http://10.0.0.1:{8_000 + number}",
        pool_id="pool-0",
        replica_id=f"r{number:02}",
        slots_total=4,
        slots_free=slots_free,
        models_available=list(models),
        health_check=False,
    )
    path = write_handoff(directory, handoff)
    assert path.stat().st_size < FILE_BYTES_MAX
    return path


def record_heartbeats(local: LocalCluster) -> list[dict[str, Any]]:
    """Record every heartbeat from now on, and check that the coordinator would accept its size."""
    beats: list[dict[str, Any]] = []
    send = local.wire.send

    async def send_recorded(request: Request, timeout_s: float) -> Response:
        if request.target.endswith("/beat"):
            assert request.body is not None
            assert len(request.body) <= BODY_BYTES_MAX
            beats.append(json.loads(request.body)["observations"])
        return await send(request, timeout_s)

    local.wire.send = send_recorded  # type: ignore[method-assign]
    return beats


def ready(node: PoolNodeInfo) -> list[str]:
    return [pool.replica_id or "" for pool in node.pool_status if pool.ready]


async def test_large_pool_reports_are_split(local: LocalCluster, tmp_path: Path) -> None:
    paths = [engine(tmp_path, number) for number in range(COUNT)]
    assert sum(path.stat().st_size for path in paths) > BODY_BYTES_MAX
    beats = record_heartbeats(local)
    node = await local.start("a", cloud=cloud(tmp_path))
    seen = await wait_for_node(local, lambda node: len(ready(node)) == COUNT)
    assert [pool.models_available for pool in seen.pool_status] == [MODELS] * COUNT
    assert len(seen.bindings) == COUNT
    parts = [beat for beat in beats if beat.get("seats")]
    assert len(parts) >= 3
    assert all(len(beat["seats"]) == COUNT for beat in parts)
    described = [pool["replica_id"] for beat in parts for pool in beat["pools"]]
    assert described[:COUNT] == [f"r{number:02}" for number in range(COUNT)], (
        "a pool was repeated before another was sent"
    )
    # One pool changes and one ends; the others stay as they are.
    engine(tmp_path, 17, slots_free=1)
    paths[3].unlink()
    seen = await wait_for_node(
        local, lambda node: len(ready(node)) == COUNT - 1 and node.pool_status[16].slots_free == 1
    )
    assert "r03" not in ready(seen)
    assert [remark for remark in node.remarks if "refus" in remark or "bytes" in remark] == []
    # The node waits for engines with pending work before it stops.
    engine(tmp_path, 17)


async def test_new_coordinator_gets_all_pools(local: LocalCluster, tmp_path: Path) -> None:
    for number in range(COUNT):
        engine(tmp_path, number)
    await local.start("a", cloud=cloud(tmp_path))
    await wait_for_node(local, lambda node: len(ready(node)) == COUNT)
    local.wire.cut()
    other = await found_coordinator(seed=9, home=False)
    try:
        local.wire.app = other.app
        local.wire.restore()
        await wait_for_node(local, lambda node: len(ready(node)) == COUNT)
        await local.end()
    finally:
        await other.stop()


async def test_too_large_handoff_file_is_skipped_and_logged(local: LocalCluster, tmp_path: Path) -> None:
    large = engine(tmp_path, 1)
    large.write_bytes(large.read_bytes().ljust(FILE_BYTES_MAX + 1))
    engine(tmp_path, 2)
    node = await local.start("a", cloud=cloud(tmp_path))
    await wait_for_node(local, lambda node: ready(node) == ["r02"])
    await until(lambda: any(str(large) in remark for remark in node.remarks))
    (remark,) = [remark for remark in node.remarks if str(large) in remark]
    assert "exceeds the limit of 64.0 KiB" in remark
    assert len((await asyncio.wait_for(nodes(local), DEADLINE_S))["a"].pool_status) == 1


def pool(name: str, size_bytes: int = 0, **fields: Any) -> PoolBody:
    return PoolBody(pool_id=name, replica_id="r0", ready=True, engine="e" * size_bytes, **fields)


def pool_ids(part: PoolReport) -> list[str]:
    return [pool.pool_id for pool in part.pools]


def test_report_prefers_changed_then_oldest_pools() -> None:
    reporter = PoolReporter(lambda _: None, bytes_max=1_200)
    pools = [pool(name, 200) for name in "abcdef"]

    def beat() -> str:
        part = reporter.choose(pools)
        reporter.heard(part, lacks_pools=False)
        return "".join(pool_ids(part))

    assert [beat(), beat(), beat()] == ["abc", "def", "abc"]
    pools[5] = pool("f", 200, draining=True)
    assert beat() == "fde"
    undelivered = reporter.choose([*pools[:4], pool("e", 200, draining=True), pools[5]])
    assert pool_ids(undelivered)[0] == "e"
    pools[4] = pool("e", 200, draining=True)
    pools[0] = pool("a", 200, draining=True)
    assert beat()[:2] == "ea", "pools of an undelivered heartbeat count as reported"


def test_reporter_is_behind_until_all_pools_are_sent() -> None:
    reporter = PoolReporter(lambda _: None, bytes_max=1_200)
    pools = [pool(name, 200) for name in "abcdef"]
    part = reporter.choose(pools)
    assert reporter.is_behind
    reporter.heard(part, lacks_pools=True)
    part = reporter.choose(pools)
    assert not reporter.is_behind
    reporter.heard(part, lacks_pools=False)
    assert reporter.choose(pools[:3]) == PoolReport(pools[:3])
    assert not reporter.is_behind


def test_too_large_pool_is_skipped_and_logged_once() -> None:
    remarks: list[str] = []
    reporter = PoolReporter(remarks.append, bytes_max=1_000)
    pools = [pool("a", 200), pool("b", 1_000), pool("c", 200)]
    for _ in range(3):
        assert reporter.choose(pools) == PoolReport([pools[0], pools[2]])
    (remark,) = remarks
    assert "pool b" in remark
    assert FILE_BYTES_MAX * 2 < BEAT_POOLS_BYTES_MAX <= BODY_BYTES_MAX // 2, "a valid handoff file may be too large"
