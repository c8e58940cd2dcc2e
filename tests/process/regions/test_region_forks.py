"""Processes made by `fork`, as by multiprocessing and DataLoader, that use arrays of their parent."""

import multiprocessing
import signal
import time
from pathlib import Path

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from weft import errors
from weft.client.regions.inherited_leases import is_left_to_descendants
from weft.client.regions.temporary_regions import end_abandoned_regions

pytestmark = pytest.mark.process


@pytest.mark.parametrize(("how", "transport"), [("by a fault thread", ""), ("inline", "tcp")])
def test_forked_workers_read_sealed_region(pool: Pool, how: str, transport: str) -> None:
    pool.filled("sealed", content_of(4 * MIB))
    parent = pool.run("workers", "sealed", "read", how, WEFT_TRANSPORT=transport)
    assert parent.line_with("same", DEADLINE_S) == "same True"
    assert parent.line_with("asked", DEADLINE_S) == "asked True"
    assert parent.wait(DEADLINE_S) == 0


def test_forked_child_cannot_touch_exclusive_region(pool: Pool) -> None:
    pool.cluster.region("scratch", size=4 * MIB)
    parent = pool.run("workers", "scratch", "exclusive")
    assert parent.line_with("child ended by", DEADLINE_S) == f"child ended by {-signal.SIGBUS}"
    assert any("is not inherited across fork" in line and "`spawn`" in line for line in parent.lines), parent.lines
    assert parent.wait(DEADLINE_S) == 0


@pytest.mark.parametrize(
    "ending", ["detach", "kill", *(pytest.param(one, marks=pytest.mark.long) for one in ("close", "exit"))]
)
def test_child_keeps_an_attachment_that_its_parent_ends(pool: Pool, tmp_path: Path, ending: str) -> None:
    region = pool.filled("sealed", bytes([7]) * 4 * MIB)
    parent = pool.run("outliving_readers", "sealed", ending, tmp_path / "go", WEFT_TRANSPORT="tcp")
    parent.line_with("ended", DEADLINE_S)
    if ending in ("exit", "kill"):
        parent.process.wait(DEADLINE_S)
    with pytest.raises(errors.RegionInUse):
        region.delete()
    (tmp_path / "go").touch()
    assert parent.line_with("read", DEADLINE_S) == "read 7"
    wait_until(lambda: not region.refresh().info.attachments)


@pytest.mark.parametrize("ending", ["drop", "grandchild", "killed reader"])
def test_descendant_keeps_a_replaced_value_until_it_exits(pool: Pool, tmp_path: Path, ending: str) -> None:
    pool.cluster.share("v", np.full(4 * MIB, 7, "u1"))
    parent = pool.run("outliving_readers", "v", ending, tmp_path / "go", WEFT_TRANSPORT="tcp")
    parent.line_with("ended", DEADLINE_S)
    pool.cluster.share("v", "new")
    end_abandoned_regions(pool.cluster)
    assert [region.state for region in pool.cluster.regions()] == ["ready", "ready"]
    (tmp_path / "go").touch()
    assert parent.line_with("read", DEADLINE_S) == "read 7"
    wait_until(lambda: len(pool.cluster.regions()) == 1)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_closed_connection_releases_the_lease_of_a_killed_worker(pool: Pool, caplog: pytest.LogCaptureFixture) -> None:
    region = pool.filled("sealed", content_of(4 * MIB))
    worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=(DEADLINE_S,))
    with weft.connect(pool.url, secret=pool.secret) as cluster, cluster.region("sealed").attach() as memory:
        attachment_id = memory.attachment_id
        worker.start()
    assert is_left_to_descendants(attachment_id)
    worker.kill()
    worker.join()
    wait_until(lambda: not is_left_to_descendants(attachment_id) and not region.refresh().info.attachments)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_idle_worker_does_not_keep_its_parent_from_deleting_a_region(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(4 * MIB))
    worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=(DEADLINE_S,))
    with region.attach():
        worker.start()
    try:
        assert len(region.refresh().info.attachments) == 1
        region.delete()
    finally:
        worker.kill()
        worker.join()
