"""A node whose machine's programs need its memory hands its extents to others."""

import asyncio
from pathlib import Path

import pytest

from tests.agent.local_cluster import MIB, LocalCluster, wait_for_value
from weft.agent.memory_offer import MemoryReading
from weft.agent.memory_watch import MachineMeter, read_battery
from weft.api.client.system_clock import AsyncSystemClock
from weft.api.cluster import ClusterInfo

BUSY = MemoryReading(total_bytes=800 * MIB, available_bytes=10 * MIB)


async def test_extents_leave_busy_machine(local: LocalCluster) -> None:
    busy = await local.start("busy")
    await local.ask(local.questions.plan_region("scratch", 4 * MIB))
    await wait_for_value(lambda: local.ask(local.questions.region("scratch")), lambda seen: seen.state == "ready")
    other = await local.start("other")
    local.memory["busy"] = BUSY

    async def cluster() -> ClusterInfo:
        return await local.ask(local.questions.cluster())

    def has_moved(_: ClusterInfo) -> bool:
        return not busy.memory.held and sum(other.memory.held.values()) == 4 * MIB

    shown = (await wait_for_value(cluster, has_moved)).members[0]
    assert (shown.lend_bytes_max, shown.lend_bytes, shown.given_back_bytes) == (64 * MIB, 0, 4 * MIB)


async def test_new_region_avoids_laptop_on_battery(local: LocalCluster) -> None:
    local.memory["laptop"] = MemoryReading(total_bytes=800 * MIB, available_bytes=700 * MIB, battery=0.9)
    await local.start("laptop")
    await local.start("desk")
    region = await local.ask(local.questions.plan_region("scratch", 8 * MIB))
    assert [extent.replicas[0].node_id for extent in region.layout.bands[0].extents] == ["desk"]


async def test_cap_keeps_new_extents_away_until_it_ends(local: LocalCluster) -> None:
    await local.start("capped")
    await local.ask(local.questions.plan_region("scratch", 4 * MIB))
    await wait_for_value(lambda: local.ask(local.questions.region("scratch")), lambda seen: seen.state == "ready")
    for cap_bytes, lent_mib in ((0, 4), (10 * MIB, 10), (None, 64)):
        local.memory["capped"] = MemoryReading(total_bytes=800 * MIB, available_bytes=700 * MIB, cap_bytes=cap_bytes)
        await wait_for_value(
            lambda: local.ask(local.questions.cluster()),
            lambda seen, mib=lent_mib: seen.members[0].lend_bytes == mib * MIB,
        )


def read_memory(root: Path) -> MemoryReading | None:
    return asyncio.run(MachineMeter(AsyncSystemClock(), root).read())


def test_memory_of_machine_is_read(tmp_path: Path) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/pressure").mkdir()
    (tmp_path / "proc/meminfo").write_text("MemTotal: 1024 kB\nMemAvailable: 512 kB\n")
    assert read_memory(tmp_path) is None
    (tmp_path / "proc/self/status").write_text("Name:\tweft\nRssFile:\t  256 kB\nRssShmem:\t  4 kB\n")
    (tmp_path / "proc/pressure/memory").write_text("some avg10=12.50 avg60=0 avg300=0 total=1\n")
    assert read_memory(tmp_path) == MemoryReading(
        total_bytes=1 << 20, available_bytes=512 << 10, lent_bytes=4 << 10, stalled=0.125
    )


def test_memory_of_this_machine_is_read() -> None:
    reading = read_memory(Path("/"))
    assert reading is not None
    assert reading.total_bytes > reading.available_bytes > 0


@pytest.mark.parametrize(
    ("supplies", "charge"),
    [
        ([], None),
        (["ONLINE=0", "STATUS=Discharging PRESENT=1 CAPACITY=40"], 0.4),
        (["ONLINE=1", "STATUS=Charging CAPACITY=10"], None),
        (["ONLINE=1", "STATUS=Discharging CAPACITY=90"], None),
        (["SCOPE=Device STATUS=Discharging CAPACITY=5"], None),
        (["SCOPE=Device ONLINE=1", "STATUS=Discharging CAPACITY=40"], 0.4),
        (["ONLINE=0", "STATUS=Discharging PRESENT=0 CAPACITY=0"], None),
        (["STATUS=Discharging CAPACITY=6", "STATUS=Unknown CAPACITY=95"], 0.95),
        (["STATUS=Discharging"], 1.0),
    ],
)
def test_battery_is_read(tmp_path: Path, supplies: list[str], charge: float | None) -> None:
    for number, supply in enumerate(supplies):
        (folder := tmp_path / f"sys/class/power_supply/{number}").mkdir(parents=True)
        (folder / "uevent").write_text("".join(f"POWER_SUPPLY_{line}\n" for line in supply.split()))
    assert read_battery(tmp_path) == charge


async def test_automatic_share_follows_the_limit_of_the_container(
    local: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.agent.memory_offer._WAIT_FIRST_S", 0)
    monkeypatch.setattr("weft.agent.memory_watch._LOOK_S", 0.01)
    local.lends_share = True
    node = await local.start("pod", lend_mib=448)
    for total_mib in (512, 256, 2048):
        local.memory["pod"] = MemoryReading(total_bytes=total_mib * MIB, available_bytes=total_mib * MIB)
        await wait_for_value(
            lambda: local.ask(local.questions.cluster()),
            lambda seen, share=total_mib * MIB * 7 // 8: seen.members[0].lend_bytes == share,
        )
    await local.ask(local.questions.plan_region("large", 1024 * MIB))
    await wait_for_value(lambda: local.ask(local.questions.region("large")), lambda seen: seen.state == "ready")
    assert sum(node.memory.held.values()) == 1024 * MIB
