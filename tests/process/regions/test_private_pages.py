"""Private attachments that change more than fits into local memory."""

import logging
import time

import numpy
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from weft.client.regions import temporary_regions

pytestmark = pytest.mark.process

REGION_MIB = 32
LOCAL = "8MiB"


def _private_regions(pool: Pool) -> list[str]:
    return [region.name for region in pool.cluster.regions() if region.name.startswith("private/")]


def _wait_for_no_private_regions(pool: Pool) -> None:
    ends_at = time.monotonic() + DEADLINE_S
    while _private_regions(pool):
        assert time.monotonic() < ends_at, "temporary regions stay"
        time.sleep(0.01)


def test_private_attachment_sorts_beyond_local_memory(pool: Pool) -> None:
    content = content_of(REGION_MIB * MIB)
    region = pool.filled("data", content)
    expected = numpy.sort(numpy.frombuffer(content, dtype="u8"))
    with region.attach("private", local=LOCAL) as memory, region.attach("private", local=LOCAL) as other:
        values = memory.numpy("u8")
        values.sort()
        assert (values == expected).all()
        stats = memory.stats()
        assert (stats.budget_bytes, stats.resident_bytes) <= (8 * MIB, 9 * MIB)
        assert _private_regions(pool) == [f"private/{memory.attachment_id}/1"]
        assert bytes(other.buffer) == content, "private changes are visible to another attachment"
        assert (memory.flush(), memory.memory.dirty_bytes()) == (0, 0)
        del values
    _wait_for_no_private_regions(pool)
    with region.attach("read") as memory:
        assert bytes(memory.buffer) == content


@pytest.mark.usefixtures("without_tier")
def test_full_cluster_keeps_private_changes_in_local_memory(pool: Pool, caplog: pytest.LogCaptureFixture) -> None:
    region = pool.filled("data", content_of(REGION_MIB * MIB))
    free_bytes = pool.cluster.capacity().free_bytes
    pool.cluster.region("rest", size=free_bytes).wait_ready()
    with caplog.at_level(logging.WARNING), region.attach("private", local=LOCAL) as memory:
        memory.numpy()[:] = 7
        assert memory.numpy().min() == 7
    assert "modified pages stay in local memory" in caplog.text
    assert "are free on 0 lenders" in caplog.text


@pytest.mark.usefixtures("without_tier")
def test_temporary_region_of_killed_program_is_deleted(pool: Pool) -> None:
    region = pool.filled("data", content_of(REGION_MIB * MIB))
    child = pool.run("change", "data", WEFT_COMPRESSED_TIER="off")
    child.line_with("changed", DEADLINE_S)
    (left,) = _private_regions(pool)
    assert pool.cluster.region(left).info.temporary
    child.kill()
    with region.attach("private", local=LOCAL) as memory:
        memory.numpy()[:] = 2
        pool.cluster.ask(pool.cluster.coordinator.await_deletion(left))
        assert _private_regions(pool) == [f"private/{memory.attachment_id}/1"]
    _wait_for_no_private_regions(pool)


@pytest.mark.parametrize("repeats", [1, 4], ids=["plain", "compressed"])
def test_private_changes_survive_killed_lender(pool: Pool, repeats: int) -> None:
    pool.lend("c")
    region = pool.cluster.region("data", size=24 * MIB, replicas=2)
    region.wait_ready()
    region.seal()
    words = numpy.frombuffer(content_of(region.size_bytes // repeats), "u8").repeat(repeats)
    with region.attach("private", local=LOCAL) as memory:
        values = memory.numpy("u8")
        values[:] = words
        wait_until(lambda: memory.stats().counters["bytes_evicted"] > MIB)
        temporary = pool.cluster.region(_private_regions(pool)[0])
        pool.nodes[temporary.layout.bands[0].extents[0].replicas[0].node_id].child.kill()
        values += 1
        assert (values == words + 1).all()
        ends_at = time.monotonic() + DEADLINE_S
        while memory.stats().resident_bytes > 9 * MIB:
            assert time.monotonic() < ends_at, "pages still wait for the dead lender"
            time.sleep(0.05)
        assert (values == words + 1).all()
        del values


def test_wait_for_an_abandoned_region_ends_when_its_name_is_reused(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    pool.cluster.region("x", size=MIB, temporary=True).wait_ready()
    await_deletion, awaited = pool.cluster.coordinator.await_deletion, []

    def await_after_reuse(name, **named):
        with weft.connect(pool.url, secret=pool.secret) as other:
            other.array(name, MIB)
        yield from await_deletion(name, **named)
        awaited.append(name)

    with monkeypatch.context() as patch:
        patch.setattr(temporary_regions, "all_abandoned", lambda: [temporary_regions.region_key("x")])
        patch.setattr(pool.cluster.coordinator, "await_deletion", await_after_reuse)
        assert temporary_regions.end_abandoned_regions(pool.cluster) == 1
    assert awaited == ["x"]


def test_temporary_region_ends_with_last_attachment(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB, temporary=True)
    with region.attach("exclusive") as memory:
        memory.write(0, b"hello")
        assert region.refresh().info.temporary
    pool.cluster.ask(pool.cluster.coordinator.await_deletion("scratch"))
