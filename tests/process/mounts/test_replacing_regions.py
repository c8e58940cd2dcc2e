"""A file replaces a sealed region only if the new region can be planned. These tests need no FUSE."""

import signal

import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool, stop
from weft.frontends.mount.open_files import OpenedFile
from weft.frontends.mount.regions import RegionsFolder

pytestmark = pytest.mark.process


def overwrite(pool: Pool, name: str, content: bytes) -> None:
    file = RegionsFolder(pool.cluster).open(name, writes=True, truncates=True)
    assert isinstance(file, OpenedFile)
    file.write(0, content, appends=False)
    file.close()


def test_region_keeps_default_replicas_whatever_the_variable_says(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("WEFT_REPLICAS", raising=False)
    pool.cluster.region("r", size=3).seal()
    monkeypatch.setenv("WEFT_REPLICAS", "3")
    overwrite(pool, "r", b"newer")
    replaced = pool.cluster.region("r")
    assert (replaced.size_bytes, replaced.info.has_default_replicas) == (5, True)


def test_region_stays_if_lenders_are_missing_for_its_replicas(pool: Pool) -> None:
    pool.cluster.region("r", size=3, replicas=2).seal()
    pool.nodes["b"].child.kill()
    wait_until(lambda: pool.cluster.region("r").info.condition == "degraded")
    with pytest.raises(OSError, match="stays as it is"):
        overwrite(pool, "r", b"newer")
    assert pool.cluster.region("r").size_bytes == 3


def test_replicas_need_space_on_separate_lenders(pool: Pool) -> None:
    pool.cluster.region("r", size=3, replicas=2).seal()
    pool.cluster.region("filler", size=56 * MIB, lenders=1, replicas=1)
    with pytest.raises(OSError, match="stays as it is"):
        overwrite(pool, "r", bytes(24 * MIB))
    assert pool.cluster.region("r").size_bytes == 3


@pytest.mark.parametrize("replicas", [1, 2])
def test_memory_of_the_old_region_counts_as_free(pool: Pool, replicas: int) -> None:
    pool.cluster.region("r", size=48 * MIB, replicas=replicas).seal()
    pool.cluster.region("filler", size=64 * MIB if replicas == 1 else 16 * MIB, replicas=replicas)
    overwrite(pool, "r", bytes(47 * MIB))
    assert pool.cluster.region("r").size_bytes == 47 * MIB


@pytest.mark.parametrize("replicas", [1, 2])
def test_region_stays_if_its_lenders_are_silent(pool: Pool, replicas: int) -> None:
    pool.cluster.region("r", size=3, replicas=replicas).seal()
    pool.lend("c")
    try:
        for name in "ab":
            stop(pool.nodes[name].child)
        wait_until(lambda: pool.cluster.region("r").info.condition == "unreachable")
        with pytest.raises(OSError, match="stays as it is"):
            overwrite(pool, "r", b"newer")
    finally:
        for name in "ab":
            pool.nodes[name].child.process.send_signal(signal.SIGCONT)
    assert pool.cluster.region("r").size_bytes == 3
