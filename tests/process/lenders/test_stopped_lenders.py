"""Lenders that are stopped: the connection stays open without answers, and every wait ends by its deadline."""

import hashlib
import signal
import time

import pytest

from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of, first_offset_at, stopped
from weft.model.errors import PageUnavailable

pytestmark = pytest.mark.process

# A fault's own deadline is 5 s; a busy machine may add as much again and more.
FAULT_ENDS_S = 15.0


def test_touching_page_of_stopped_lender_raises_sigbus(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(8 * MIB))
    offset = first_offset_at(region, "b")
    # Over TCP, because the memory of a local lender can be read while it is stopped.
    child = pool.run("touch", "sealed", offset, WEFT_TRANSPORT="tcp")
    child.line_with("attached", DEADLINE_S)
    with stopped(pool, "b"):
        started = time.monotonic()
        child.say("touch")
        assert child.wait(DEADLINE_S) == -signal.SIGBUS
        took_s = time.monotonic() - started
    assert took_s < FAULT_ENDS_S, f"the touch took {took_s:.1f} s to end"
    assert "node b" in child.last_line
    assert "timed out while" in child.last_line


def test_reads_from_stopped_lender_time_out_and_recover(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    lost, kept = first_offset_at(region, "b"), first_offset_at(region, "a")
    with region.attach("read") as memory:
        with stopped(pool, "b"):
            started = time.monotonic()
            with pytest.raises(PageUnavailable):
                memory.prefetch(lost, 4096, timeout=0.5)
            assert time.monotonic() - started < 4.5, "the call waited for the fault's own deadline"
            assert memory.read(kept, 4096) == content[kept : kept + 4096]
        assert memory.read(lost, 4096) == content[lost : lost + 4096]


def test_stopped_lender_delays_only_the_threads_that_touch_its_pages(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    offsets = [first_offset_at(region, lender) for lender in ("b", "a")]
    delayed, healthy = (hashlib.sha256(content[offset : offset + 2 * MIB]).hexdigest() for offset in offsets)
    child = pool.run("beside_stopped", "sealed", *offsets, WEFT_TRANSPORT="tcp")
    child.line_with("attached", DEADLINE_S)
    with stopped(pool, "b"):
        child.say("touch")
        assert child.line_with("healthy", DEADLINE_S) == f"healthy {healthy} 0"
    assert child.line_with("resumed", DEADLINE_S) == f"resumed {delayed}"
    assert child.wait(DEADLINE_S) == 0
