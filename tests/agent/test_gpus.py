"""What a node reports about its GPUs."""

from pathlib import Path

import pytest

from tests.agent.local_cluster import LocalCluster
from tests.agent.test_cloud_settings import cloud, engine, is_ready, wait_for_node
from weft.agent.engines import with_free_vram
from weft.agent.gpu_meter import VARIABLE, GpuMeter, GpuReading
from weft.agent.load import LoadMeter
from weft.model.engine_pool import PoolSnapshot

GIB = 1 << 30
GPUS = (
    GpuReading(device=0, name="one", free_bytes=10 * GIB, total_bytes=40 * GIB),
    GpuReading(device=1, name="two", free_bytes=30 * GIB + 5, total_bytes=40 * GIB, uuid="GPU-7b3f-2c"),
)


@pytest.mark.parametrize(
    ("devices", "stated", "reported"),
    [
        (("1",), 0, 30 * GIB),
        (("GPU0",), 0, 10 * GIB),
        (("GPU-7b3f",), 0, 30 * GIB),
        (("GPU-0000",), 0, 0),
        (None, 0, 40 * GIB),
        ((), 0, 0),
        (("1",), 7, 7),
    ],
)
def test_pool_reports_free_memory_of_its_gpus(devices: tuple[str, ...] | None, stated: int, reported: int) -> None:
    pool = PoolSnapshot(pool_id="p", ready=True, slots_free=1, slots_total=1, vram_free_bytes=stated, devices=devices)
    assert with_free_vram(pool, GPUS).vram_free_bytes == reported


@pytest.mark.coordinator(home=False)
async def test_node_registers_gpus_and_free_memory(local: LocalCluster, tmp_path: Path) -> None:
    local.gpus = GPUS
    engine(tmp_path, device_mask="1")
    await local.start("a", cloud=cloud(tmp_path))
    node = await wait_for_node(local, is_ready)
    assert [(gpu.device_id, gpu.name) for gpu in node.capabilities.gpus] == [(0, "one"), (1, "two")]
    assert node.pool_status[0].vram_free_bytes == 30 * GIB


def test_free_gpu_memory_comes_from_driver(cuda_double: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, str(cuda_double) + ".missing")
    assert GpuMeter().read() == ()
    monkeypatch.setenv(VARIABLE, str(cuda_double))
    meter = GpuMeter()
    first, second = meter.read()
    assert (first.device, second.device, first.free_bytes) == (0, 1, first.total_bytes)
    load = LoadMeter(read_gpus=meter.read).read()
    assert load is not None
    assert load.gpu_free == 2.0
