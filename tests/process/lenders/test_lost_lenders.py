"""Lenders that die: every access to their pages ends with an error that gives the reason, and never reads zeros."""

import signal

import pytest

from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of, first_offset_at
from weft.model.errors import PageUnavailable, WeftError

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def over_tcp(monkeypatch: pytest.MonkeyPatch) -> None:
    """Force TCP, as between machines. Otherwise the memory of a killed lender on this machine would stay readable."""
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")


@pytest.mark.parametrize("how", ["by a fault thread", "inline"])
def test_touching_page_of_killed_lender_raises_sigbus(pool: Pool, how: str) -> None:
    region = pool.filled("sealed", content_of(8 * MIB))
    offset = first_offset_at(region, "b")
    child = pool.run("touch", "sealed", offset, how, WEFT_TRANSPORT="tcp")
    child.line_with("attached", DEADLINE_S)
    pool.nodes["b"].child.kill()

    child.say("touch")

    assert child.wait(DEADLINE_S) == -signal.SIGBUS
    assert not any("byte" in line and line.startswith("byte") for line in child.lines)
    for part in ("sealed", f"{offset:#x}", "node b"):
        assert part in child.last_line, child.lines


def test_reading_page_of_killed_lender_raises_exception(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    lost, kept = first_offset_at(region, "b"), first_offset_at(region, "a")
    with region.attach("read") as memory:
        pool.nodes["b"].child.kill()

        with pytest.raises(PageUnavailable) as failed:
            memory.read(lost, 1, timeout=2)

        assert (failed.value.region, failed.value.offset, failed.value.node) == ("sealed", lost, "b")
        assert memory.read(kept, 4096) == content[kept : kept + 4096]


def test_restarted_lender_reports_lost_extents(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    lost, kept = first_offset_at(region, "b"), first_offset_at(region, "a")
    with region.attach("read") as before:
        pool.nodes["b"].child.kill()
        pool.lend("b", port=pool.nodes["b"].port)

        with pytest.raises(WeftError, match="salvage"):
            region.attach("read")
        with region.attach("read", salvage=True) as after:
            for memory in (before, after):
                with pytest.raises(PageUnavailable) as failed:
                    memory.read(lost, 1)
                assert failed.value.reason.startswith("extent_lost")
                assert memory.read(kept, 4096) == content[kept : kept + 4096]

    assert region.refresh().state == "damaged"
    assert region.info.lost_extents == [
        extent.index for band in region.layout.bands for extent in band.extents if extent.replicas[0].node_id == "b"
    ]


def test_touching_lost_extent_raises_sigbus(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(8 * MIB))
    offset = first_offset_at(region, "b")
    child = pool.run("touch", "sealed", offset, WEFT_TRANSPORT="tcp")
    child.line_with("attached", DEADLINE_S)
    pool.nodes["b"].child.kill()
    pool.lend("b", port=pool.nodes["b"].port)

    child.say("touch")

    assert child.wait(DEADLINE_S) == -signal.SIGBUS
    assert "extent" in child.last_line


def test_flush_to_killed_lender_fails(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=8 * MIB).wait_ready()
    memory = region.attach("exclusive")
    memory.write(first_offset_at(region, "b"), b"lost")
    memory.write(first_offset_at(region, "a"), b"kept")
    pool.nodes["b"].child.kill()

    with pytest.raises(WeftError):
        memory.flush(timeout=2)
    assert not memory.detached

    memory.detach(flush=False)


def test_sigterm_names_regions_that_lose_extents(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(8 * MIB))
    node = pool.nodes["b"].child

    node.process.terminate()

    assert node.wait(DEADLINE_S) == 3
    assert any("regions that lose extents: sealed (1)" in line for line in node.lines)
    assert [member.node_id for member in pool.cluster.describe().members] == ["a"]
    assert region.refresh().state == "damaged"


def test_second_node_of_same_name_is_refused(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    arguments = ("--name", "b", "--lend", "64MiB", "--coordinator", pool.url, "--objects", "none")
    second = pool.crew.start("second", "-m", "weft.agent", *arguments, *pool.crew.ports.flags())
    assert second.wait(DEADLINE_S) == 1
    assert "is already running" in second.last_line
    with region.attach("read") as memory:
        assert memory.read(0, len(content)) == content
    assert region.refresh().state == "ready"
