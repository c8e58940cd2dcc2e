"""Regions larger than the memory that a program may use locally."""

import errno
import os
import re
import signal
import socket
import time
from pathlib import Path

import numpy
import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, stopped
from weft.model.errors import BadArgument, StillExported

pytestmark = pytest.mark.process

REGION_MIB = 64
LOCAL = "8MiB"


def _own_mib() -> int:
    """Return the memory of this process alone, in MiB, without what it maps of a lender on this machine."""
    status = Path("/proc/self/status").read_text()
    # Without userfaultfd, a region's pages are in a memfd.
    windows = re.findall(r"memfd:weft-window.*?Rss: +(\d+)", Path("/proc/self/smaps").read_text(), re.DOTALL)
    return sum(map(int, [status.split("RssAnon:")[1].split()[0], *windows])) // 1024


def test_array_larger_than_local_memory_is_sorted(pool: Pool) -> None:
    region = pool.cluster.region("far", size=REGION_MIB * MIB)
    before_mib = _own_mib()
    with region.attach("exclusive", local=LOCAL) as memory:
        values = memory.numpy("i8")
        step = MIB // 8
        for start in range(0, len(values), step):
            values[start : start + step] = numpy.arange(start, start + step) * 2_654_435_761 % len(values)
        total = int(values.sum())
        values.sort()
        assert int(values.sum()) == total
        assert all(
            (values[start : start + step - 1] <= values[start + 1 : start + step]).all()
            for start in range(0, len(values), step)
        )
        assert _own_mib() - before_mib < 40
        stats = memory.stats()
        assert (stats.budget_bytes, stats.resident_bytes) <= (8 * MIB, 9 * MIB)
        assert stats.evicted_pages > REGION_MIB * MIB // 4096
        assert sum(stats.bytes_by_lender.values()) == stats.counters["bytes_fetched"]
        del values
    region.seal()
    with region.attach("read", local=LOCAL) as memory:
        assert int(memory.numpy("i8").sum()) == total


@pytest.mark.parametrize("tier", ["always", "off"])
def test_killed_writer_leaves_last_flush(pool: Pool, tier: str) -> None:
    region = pool.cluster.region("far", size=REGION_MIB * MIB)
    with region.attach("exclusive") as memory:
        memory.numpy()[:] = 1
    child = pool.run("outgrow", "far", WEFT_COMPRESSED_TIER=tier)
    assert int(child.line_with("written", DEADLINE_S).split()[-1]) > 0
    child.kill()
    with region.attach("exclusive", local=LOCAL) as memory:
        values = memory.numpy()
        assert (values.min(), values.max(), memory.interrupted_flush) == (1, 1, False)
        del values


@pytest.mark.usefixtures("without_tier")
def test_exception_discards_evicted_pages(pool: Pool, caplog: pytest.LogCaptureFixture) -> None:
    region = pool.cluster.region("far", size=REGION_MIB * MIB)

    def fail() -> None:
        with region.attach("exclusive", local=LOCAL) as memory:
            memory.numpy()[:] = 1
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert f"{REGION_MIB * MIB} unflushed bytes are discarded" in caplog.text
    with region.attach("exclusive", local=LOCAL) as memory:
        assert memory.numpy().max() == 0


def test_attachment_is_an_array_for_numpy(pool: Pool) -> None:
    region = pool.cluster.region("far", size=MIB)
    with region.attach("exclusive") as memory:
        array = numpy.asarray(memory)
        array[7] = 9
        assert (array.dtype, array.shape, memory.read(7, 1)) == (numpy.uint8, (MIB,), b"\x09")
        with pytest.raises(StillExported):
            memory.detach()
        del array


def test_forgotten_range_is_fetched_again(pool: Pool) -> None:
    region = pool.cluster.region("far", size=4 * MIB)
    with region.attach("exclusive") as memory:
        memory.write(0, b"x" * 4 * MIB)
        assert memory.forget(MIB, 2 * MIB) == 2 * MIB
        assert memory.stats().resident_bytes == 2 * MIB
        assert memory.read(0, 4 * MIB) == b"x" * 4 * MIB


def test_invalid_budget_is_rejected(pool: Pool) -> None:
    region = pool.cluster.region("far", size=4 * MIB)
    with pytest.raises(BadArgument, match="is not a size"):
        region.attach("exclusive", local="much")
    with pytest.raises(BadArgument, match="minimum is 8388608"):
        region.attach("exclusive", local="1MiB")
    region.attach("exclusive").detach()


def test_sort_survives_stopped_lender(pool: Pool) -> None:
    pool.cluster.region("far", size=32 * MIB)
    child = pool.run("sort_far", "far", 2)
    for _ in range(2):
        child.line_with("sorting", DEADLINE_S)
        with stopped(pool, "b"):
            time.sleep(1.5)
    child.line_with("right", DEADLINE_S)
    assert child.wait(DEADLINE_S) == 0


def test_killed_lender_ends_sort_with_sigbus(pool: Pool) -> None:
    pool.cluster.region("far", size=32 * MIB)
    child = pool.run("sort_far", "far", 100)
    child.line_with("sorting", DEADLINE_S)
    pool.nodes["b"].child.kill()
    assert child.wait(DEADLINE_S) == -signal.SIGBUS
    assert any("page lost: region far" in line for line in child.lines), child.lines


def test_inline_faults_fetch_pages(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")  # Otherwise the memory of local lenders is mapped, without any faults.
    region = pool.cluster.region("far", size=REGION_MIB * MIB)
    with region.attach("exclusive") as memory:
        memory.numpy("i8")[:] = numpy.arange(REGION_MIB * MIB // 8)
    with pytest.raises(BadArgument, match="inline_faults"):
        region.seal().attach("private", inline_faults=True)
    with region.attach("read", local=LOCAL, inline_faults=True) as memory, memory.buffer as buffer:
        assert int(memory.numpy("i8").sum()) == sum(range(REGION_MIB * MIB // 8))
        near, far = socket.socketpair()
        with near, far, pytest.raises(OSError, match=os.strerror(errno.EFAULT)):
            near.send(buffer[:4096])  # This page was evicted long ago.


def test_recorded_touch_order_is_fetched_ahead(pool: Pool) -> None:
    region = pool.cluster.region("far", size=16 * MIB)
    with region.attach("exclusive") as memory:
        memory.numpy()[:] = 7
    offsets = (numpy.random.default_rng(1).permutation(4096)[:1000] * 4096).tolist()
    with region.attach("exclusive") as memory:
        values = memory.numpy()
        assert {int(values[offset]) for offset in offsets} == {7}
        del values
        order = memory.touch_order()
    with region.attach("exclusive", touch_order=order) as memory:
        values = memory.numpy()
        assert values[offsets[0]] == 7
        # The first fault requests the next sixteen pages. Without the order, nearly each of them is a fault.
        wait_until(lambda: memory.stats().resident_bytes >= 17 * 4096)
        faults = memory.stats().remote_faults
        assert {int(values[offset]) for offset in offsets[1:17]} == {7}
        assert memory.stats().remote_faults - faults < 8
        del values
    with pytest.raises(BadArgument, match="touch_order"):
        region.attach("exclusive", touch_order=b"something else")
