"""A file replaces a sealed region only if the new region can be planned. These tests need no FUSE."""

import pytest

from harness.waiting import wait_until
from tests.process.conftest import Pool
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
