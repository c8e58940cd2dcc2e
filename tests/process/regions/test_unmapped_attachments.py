"""`weft region load`, `copy` and `save` map nothing, and keep the guarantees of an attachment."""

from contextlib import suppress
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from weft.client.regions.region_layout import lenders_of, replicas_of
from weft.client.regions.unmapped_attachment import UnmappedAttachment, attach_unmapped
from weft.dataplane import RegionMemory
from weft.model.errors import BadArgument, RegionInUse, Unreachable

pytestmark = pytest.mark.process

CONTENT = content_of(9 * MIB + 17)


@pytest.fixture(autouse=True)
def without_mapping(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also force TCP, because the memory of a killed lender on this machine would stay readable."""
    monkeypatch.delattr(RegionMemory, "map")
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")


@pytest.fixture
def file(tmp_path: Path) -> str:
    (tmp_path / "in").write_bytes(CONTENT)
    return str(tmp_path / "in")


def sealed_content(pool: Pool, name: str) -> bytes:
    region = pool.cluster.region(name).seal()
    with attach_unmapped(pool.cluster, name) as content:
        return bytes(content.read(0, region.size_bytes))


def test_file_is_loaded_copied_and_saved(pool: Pool, file: str, tmp_path: Path) -> None:
    for command in (("load", file, "a", "--replicas", "2"), ("copy", "a", "b"), ("save", "b", str(tmp_path / "out"))):
        done = pool.command("region", *command)
        assert done.exit_code == 0, done.stderr
    assert (tmp_path / "out").read_bytes() == CONTENT


def test_failed_load_leaves_no_region(pool: Pool, file: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_attachment: UnmappedAttachment) -> None:
        raise Unreachable("the lender is down")

    monkeypatch.setattr(UnmappedAttachment, "flush", fail)
    assert "the lender is down" in pool.command("region", "load", file, "data").stderr
    assert pool.cluster.regions() == []


def test_unflushed_writes_are_rolled_back(pool: Pool) -> None:
    pool.cluster.region("data", size=len(CONTENT), replicas=2)
    with suppress(InterruptedError), attach_unmapped(pool.cluster, "data", writes=True) as content:
        content.write(0, CONTENT)
        raise InterruptedError
    assert not any(sealed_content(pool, "data"))


def test_reader_holds_a_lease_and_checks_ranges(pool: Pool) -> None:
    region = pool.cluster.region("data", size=2 * MIB).wait_ready().seal()
    with attach_unmapped(pool.cluster, "data") as content:
        with pytest.raises(RegionInUse):
            region.unseal()
        for offset in (1, 2 * MIB):
            with pytest.raises(BadArgument, match="not whole pages of the region"):
                content.read(offset, 1)


def test_reader_and_writer_survive_a_killed_lender(pool: Pool, file: str) -> None:
    assert pool.command("region", "load", file, "old", "--replicas", "2").exit_code == 0
    pool.cluster.region("new", size=len(CONTENT), replicas=2)
    with attach_unmapped(pool.cluster, "old") as old, attach_unmapped(pool.cluster, "new", writes=True) as new:
        new.write(0, old.read(0, MIB))
        pool.nodes["a"].child.kill()
        new.write(MIB, old.read(MIB, len(CONTENT) - MIB))
    assert sealed_content(pool, "new") == CONTENT


def test_writer_follows_a_drain(pool: Pool) -> None:
    region = pool.cluster.region("data", size=len(CONTENT)).wait_ready()
    assert "b" in lenders_of(region.layout)
    with attach_unmapped(pool.cluster, "data", writes=True) as content:
        content.write(0, CONTENT[: 4 * MIB])
        assert pool.command("node", "drain", "b").exit_code == 0
        # The copy becomes a replica once the writer uses it. The old one stays until the flush.
        wait_until(lambda: replicas_of(region.refresh().layout), deadline_s=2 * DEADLINE_S)
        content.write(4 * MIB, CONTENT[4 * MIB :])
    wait_until(lambda: "b" not in lenders_of(region.refresh().layout), deadline_s=DEADLINE_S)
    assert sealed_content(pool, "data") == CONTENT


def test_lost_data_is_not_saved(pool: Pool, file: str, tmp_path: Path) -> None:
    assert pool.command("region", "load", file, "data").exit_code == 0
    pool.nodes["a"].child.kill()
    failed = pool.command("region", "save", "data", str(tmp_path / "out"))
    assert (failed.exit_code, "region 'data'" in failed.stderr) == (1, True), failed.stderr
    assert not (tmp_path / "out").exists()
