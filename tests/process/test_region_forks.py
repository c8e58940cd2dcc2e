"""Processes made by `fork`, as by multiprocessing and DataLoader, that use arrays of their parent."""

import signal

import pytest

from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of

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
