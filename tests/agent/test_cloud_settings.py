"""A node in the cloud profile against the real coordinator: engines start and stop, nodes drain and return."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.agent.local_cluster import (
    DEADLINE_S,
    LocalCluster,
    Wire,
    found_coordinator,
    local_cluster,
    until,
    wait_for_value,
)
from weft.agent.cloud_settings import CloudSettings, coordinator_of, name_of, read_cloud
from weft.agent.settings import read_settings
from weft.api.client.call import ApiCall
from weft.api.client.flow import Flow
from weft.api.client.retry import perform
from weft.api.engine_nodes import PoolNodeInfo, PoolNodeList
from weft.config import read_coordinator_settings
from weft.coordinator.limits import Limits
from weft.dataplane import MachineMemory
from weft.model.constants import DRAIN_MS_MAX
from weft.model.errors import CloudProfileOff, Misconfigured, MissingToken
from weft.runtime.engines.handoff_files import Handoff, write_handoff

pytestmark = pytest.mark.coordinator(home=False)

CLOUD = {"POOL_MANAGERD_CLOUD_PROFILE": "true", "POOL_MANAGERD_ADDRESS": "http://10.0.0.1:9200"}


def cloud(directory: Path, *pools: str, registers: bool = True) -> CloudSettings:
    return CloudSettings(
        machine_id="machine-1",
        address="http://10.0.0.1:9200",
        pool_ids=pools or ("pool-0",),
        runtime_dir=directory,
        watch_interval_ms=10,
        heartbeat_s=10,
        registers=registers,
    )


async def nodes(local: LocalCluster) -> dict[str, PoolNodeInfo]:
    def list_nodes() -> Flow[PoolNodeList]:
        call = ApiCall(operation="list_pool_nodes", reply=PoolNodeList, token=local.token)
        return perform(call, asyncio.get_running_loop().time() + DEADLINE_S)

    return {node.node_id: node for node in (await local.ask(list_nodes())).nodes}


async def wait_for_node(local: LocalCluster, condition: Callable[[PoolNodeInfo], bool]) -> PoolNodeInfo:
    """Wait until node `a` satisfies a condition, and return it."""
    seen = await wait_for_value(lambda: nodes(local), lambda listed: "a" in listed and condition(listed["a"]))
    return seen["a"]


def is_ready(node: PoolNodeInfo) -> bool:
    return bool(node.pool_status) and node.pool_status[0].ready


def engine(directory: Path, **fields: Any) -> Path:
    return write_handoff(
        directory, Handoff(url="http://10.0.0.1:8081", pool_id="pool-0", slots_total=4, health_check=False, **fields)
    )


async def test_cloud_node_registers_pools_and_lends_memory(local: LocalCluster, tmp_path: Path) -> None:
    await local.start("a", cloud=cloud(tmp_path, "p", "q"))
    node = await wait_for_node(local, lambda node: node.status == "Online")
    assert (node.machine_id, node.address, node.pools) == ("machine-1", "http://10.0.0.1:9200", ["p", "q"])
    assert (node.capabilities.cpu_cores, node.capabilities.ram_total_bytes) == (2, 1 << 30)
    assert [pool.ready for pool in node.pool_status] == [False, False]
    (member,) = (await local.ask(local.questions.cluster())).members
    assert member.lend_bytes == 64 << 20
    assert "a" in (await local.ask(local.questions.endpoints())).endpoints


async def test_handoff_file_binds_engine(local: LocalCluster, tmp_path: Path) -> None:
    await local.start("a", cloud=cloud(tmp_path))
    path = engine(tmp_path, slots_free=3, models_available=["m"])
    node = await wait_for_node(local, is_ready)
    (pool,), (binding,) = node.pool_status, node.bindings
    assert (pool.slots_free, pool.slots_total, pool.models_available) == (3, 4, ["m"])
    assert (binding.pool, binding.replica, binding.url) == ("pool-0", "r0", "http://10.0.0.1:8081")
    engine(tmp_path, slots_free=1)
    await wait_for_node(local, lambda node: node.pool_status[0].slots_free == 1)
    path.unlink()
    node = await wait_for_node(local, lambda node: not is_ready(node))
    assert node.bindings == []


async def test_removed_node_registers_again(local: LocalCluster, tmp_path: Path) -> None:
    await local.start("a", cloud=cloud(tmp_path))
    engine(tmp_path)
    await wait_for_node(local, is_ready)
    await local.ask(local.questions.leave("a"))
    await wait_for_node(local, is_ready)


async def test_node_registers_with_new_coordinator(local: LocalCluster, tmp_path: Path) -> None:
    await local.start("a", cloud=cloud(tmp_path))
    engine(tmp_path)
    await wait_for_node(local, is_ready)
    local.wire.cut()
    other = await found_coordinator(seed=9, home=False)
    try:
        local.wire.app = other.app
        local.wire.restore()
        await wait_for_node(local, is_ready)
        await local.end()
    finally:
        await other.stop()


async def test_node_registers_again_after_cluster_is_destroyed(local: LocalCluster, tmp_path: Path) -> None:
    node = await local.start("a", cloud=cloud(tmp_path))
    call = ApiCall(operation="destroy_cluster", reply=dict)
    await local.ask(perform(call, asyncio.get_running_loop().time() + DEADLINE_S))
    await until(lambda: any("has no nodes" in remark for remark in node.remarks))
    await wait_for_node(local, lambda node: node.status == "Online")


@pytest.mark.coordinator(limits=Limits(sweep_ms=20, node_lost_ms=300))
async def test_disconnected_node_goes_offline_and_returns(local: LocalCluster, tmp_path: Path) -> None:
    nodes = [await local.start(name, cloud=cloud(tmp_path / name)) for name in "abc"]
    engine(tmp_path / "a")
    await wait_for_node(local, is_ready)
    others, local.questions_wire = local.wire, Wire(local.wire.app)
    others.cut()
    await wait_for_node(local, lambda node: node.status == "Offline" and node.bindings == [])
    others.restore()
    await wait_for_node(local, lambda node: node.status == "Online" and is_ready(node))
    assert not any(node.task.done() for node in nodes)


async def test_node_waits_for_coordinator_to_start(local: LocalCluster, tmp_path: Path) -> None:
    local.wire.cut()
    node = local.begin("a", cloud=cloud(tmp_path))
    await until(lambda: len(node.remarks) == 1)
    local.wire.restore()
    await wait_for_node(local, lambda node: node.status == "Online")


async def test_stopping_node_drains_before_it_leaves(local: LocalCluster, tmp_path: Path) -> None:
    node = await local.start("a", cloud=cloud(tmp_path))
    engine(tmp_path, slots_free=3)
    await wait_for_node(local, is_ready)
    node.stop.set()
    seen = await wait_for_node(local, lambda node: node.status == "Draining" and node.pool_status[0].draining)
    assert [pool.draining for pool in seen.pool_status] == [True]
    assert seen.bindings == []
    assert not node.task.done()
    engine(tmp_path, slots_free=4)
    await asyncio.wait_for(node.task, DEADLINE_S)
    assert await nodes(local) == {}


async def test_node_does_not_wait_for_dead_engine(local: LocalCluster, tmp_path: Path) -> None:
    node = await local.start("a", cloud=cloud(tmp_path))
    path = engine(tmp_path, slots_free=0)
    await wait_for_node(local, is_ready)
    path.unlink()
    node.stop.set()
    await asyncio.wait_for(node.task, DRAIN_MS_MAX / 2_000)


async def test_disconnected_node_can_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.agent.node._LEAVE_S", 0.1)
    async with local_cluster(home=False) as local:
        node = await local.start("a", cloud=cloud(tmp_path))
        local.wire.cut()
        await until(lambda: len(node.remarks) == 1)
        node.stop.set()
        await asyncio.wait_for(node.task, DEADLINE_S)
        assert "could not notify the coordinator that this node is leaving" in node.remarks[-1]


async def test_cloud_node_at_home_coordinator_fails(tmp_path: Path) -> None:
    async def scenario(local: LocalCluster) -> None:
        node = local.begin("a", cloud=cloud(tmp_path))
        with pytest.raises(CloudProfileOff, match="ORCHESTRATORD_CLOUD_PROFILE"):
            await asyncio.wait_for(node.task, DEADLINE_S)
        local.nodes.remove(node)

    async with local_cluster() as local:
        await scenario(local)


async def test_unregistered_node_still_reports_pools(local: LocalCluster, tmp_path: Path) -> None:
    await local.start("a", cloud=cloud(tmp_path, registers=False))
    engine(tmp_path)
    node = await wait_for_node(local, is_ready)
    assert node.address == ""


async def test_node_rejects_wrong_token_and_follows_rotation(tmp_path: Path) -> None:
    async with local_cluster(home=False) as local:
        coordinator = await found_coordinator(seed=3, home=False, tokens=("old",))
        local.wire.app = coordinator.app
        refused = local.begin("b", cloud=cloud(tmp_path))
        with pytest.raises(MissingToken):
            await asyncio.wait_for(refused.task, DEADLINE_S)
        local.nodes.remove(refused)
        local.token = "old"
        node = await local.start("a", cloud=cloud(tmp_path))
        local.token = "new"
        coordinator.gate.accept(("new",))
        local.questions.use_token("new")
        try:
            engine(tmp_path)
            await wait_for_node(local, is_ready)
            assert not node.task.done()
            await local.end()
        finally:
            await coordinator.stop()


def test_home_profile_has_no_cloud_settings() -> None:
    assert read_cloud({}, "a") is None


def test_cloud_settings_are_read() -> None:
    settings = read_cloud(CLOUD, "a")
    assert settings is not None
    assert (settings.machine_id, settings.pool_ids, settings.heartbeat_s) == ("a", ("pool-0",), 10)
    assert (settings.runtime_dir, settings.watch_interval_ms) == (Path(".runtime/engines"), 1_000)
    named = read_cloud({**CLOUD, "POOL_MANAGERD_POOLS": "p, q", "POOL_MANAGERD_MACHINE_ID": "m"}, "a")
    assert named is not None
    assert (named.pool_ids, named.machine_id) == (("p", "q"), "m")


@pytest.mark.parametrize(
    ("address", "bind", "expected"),
    [
        ("http://a:1/", "", "http://a:1"),
        ("a:1", "", "http://a:1"),
        ("", "10.0.0.7:9200", "http://10.0.0.7:9200"),
        ("", "[fd00::7]:9200", "http://[fd00::7]:9200"),
        ("", "gpu-1.example:9200", "http://gpu-1.example:9200"),
        ("https://a", "0.0.0.0:9200", "https://a"),
    ],
)
def test_advertised_engine_address(address: str, bind: str, expected: str) -> None:
    settings = read_cloud({**CLOUD, "POOL_MANAGERD_ADDRESS": address, "POOL_MANAGERD_ADDR": bind}, "a")
    assert settings is not None
    assert settings.address == expected


@pytest.mark.parametrize(
    ("changed", "variable"),
    [
        ({"POOL_MANAGERD_ADDRESS": ""}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "ftp://a"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "http://a:99999"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "http://a:0"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "http://[a"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "", "POOL_MANAGERD_ADDR": "0.0.0.0:9200"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "", "POOL_MANAGERD_ADDR": "[::]:9200"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "", "POOL_MANAGERD_ADDR": "*:9200"}, "POOL_MANAGERD_ADDRESS"),
        ({"POOL_MANAGERD_ADDRESS": "", "POOL_MANAGERD_ADDR": "gpu-1:0"}, "POOL_MANAGERD_ADDR"),
        ({"POOL_MANAGERD_POOLS": "p,p"}, "POOL_MANAGERD_POOLS"),
        ({"POOL_MANAGERD_POOLS": "a b"}, "POOL_MANAGERD_POOLS"),
        ({"POOL_MANAGERD_CLOUD_PROFILE": "perhaps"}, "POOL_MANAGERD_CLOUD_PROFILE"),
        ({"HEARTBEAT_INTERVAL_SECS": "0"}, "HEARTBEAT_INTERVAL_SECS"),
        ({"WATCH_INTERVAL_MS": "x"}, "WATCH_INTERVAL_MS"),
    ],
)
def test_invalid_cloud_setting_is_reported_by_variable(changed: dict[str, str], variable: str) -> None:
    with pytest.raises(Misconfigured) as refusal:
        read_cloud({**CLOUD, **changed}, "a")
    assert refusal.value.variable == variable


def test_machine_without_name_is_rejected() -> None:
    for hostname in ("", "unknown-node"):
        with pytest.raises(Misconfigured, match="POOL_MANAGERD_NODE_ID"):
            name_of({}, None, hostname)
    assert name_of({"POOL_MANAGERD_NODE_ID": "gpu-1"}, None, "host") == "gpu-1"
    assert name_of({"POOL_MANAGERD_NODE_ID": "gpu-1"}, "flag", "host") == "flag"


def test_coordinator_address_must_be_unambiguous() -> None:
    assert coordinator_of({"ORCHESTRATORD_URL": "http://a:1"}, None)["WEFT_COORDINATOR"] == "http://a:1"
    with pytest.raises(Misconfigured, match="WEFT_COORDINATOR=http://b"):
        coordinator_of({"ORCHESTRATORD_URL": "http://a", "WEFT_COORDINATOR": "http://b"}, None)
    with pytest.raises(Misconfigured, match="ORCHESTRATORD_URL"):
        coordinator_of(CLOUD, None)
    with pytest.raises(Misconfigured, match="ORCHESTRATORD_URL is not an address"):
        coordinator_of({"ORCHESTRATORD_URL": "http://a:99999"}, None)


class RecordingEnvironment(dict[str, str]):
    """An environment that records the names of the variables read."""

    def __init__(self, given: dict[str, str]) -> None:
        super().__init__(given)
        self.names: set[str] = set()

    def get(self, key: str, default: Any = None) -> Any:
        self.names.add(key)
        return super().get(key, default)

    def __contains__(self, key: object) -> bool:
        self.names.add(str(key))
        return super().__contains__(key)


# The variables of a node and of its coordinator in the cloud profile.
COORDINATOR_VARIABLES = {
    "ORCHD_ADDR",
    "ORCHESTRATORD_CLOUD_PROFILE",
    "ORCHESTRATORD_NODE_TIMEOUT_MS",
    "ORCHESTRATORD_STALE_CHECK_INTERVAL_SECS",
    "ORCHESTRATORD_PLACEMENT_STRATEGY",
    "ORCHD_ADMISSION_CAPACITY",
    "ORCHD_ADMISSION_POLICY",
    "ORCHD_RUNTIME_DIR",
    "ORCHD_HANDOFF_WATCH_INTERVAL_MS",
    "LLORCH_API_TOKEN",
}
NODE_VARIABLES = {
    "POOL_MANAGERD_CLOUD_PROFILE",
    "POOL_MANAGERD_ADDR",
    "POOL_MANAGERD_ADDRESS",
    "ORCHESTRATORD_URL",
    "POOL_MANAGERD_NODE_ID",
    "POOL_MANAGERD_MACHINE_ID",
    "POOL_MANAGERD_POOLS",
    "HEARTBEAT_INTERVAL_SECS",
    "ORCHESTRATORD_REGISTER_ON_STARTUP",
    "POOL_MANAGERD_RUNTIME_DIR",
    "WATCH_INTERVAL_MS",
}


def test_every_cloud_variable_is_read_and_documented(tmp_path: Path) -> None:
    node = RecordingEnvironment(
        {
            "POOL_MANAGERD_CLOUD_PROFILE": "true",
            "POOL_MANAGERD_ADDR": "10.0.0.1:9200",
            "ORCHESTRATORD_URL": "http://127.0.0.1:1",
            "WEFT_DATA_DIR": str(tmp_path),
        }
    )
    machine = MachineMemory(total_bytes=1 << 30, available_bytes=1 << 30)
    read = read_settings(node, hostname="box", cpu_count=1, memory=machine, objects="none")
    assert read.url == "http://127.0.0.1:1"
    assert node.names >= NODE_VARIABLES
    coordinator = RecordingEnvironment({"WEFT_DATA_DIR": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"})
    read_coordinator_settings(coordinator)
    assert coordinator.names >= COORDINATOR_VARIABLES
    page = (Path(__file__).parents[2] / "docs" / "reference" / "variables.md").read_text()
    assert [name for name in sorted(COORDINATOR_VARIABLES | NODE_VARIABLES) if f"`{name}`" not in page] == []
