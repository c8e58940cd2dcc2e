"""What happens to writes when a program ends: they are stored, or a line of output says that they are discarded."""

import pytest

from tests.process.conftest import DEADLINE_S, MIB, Pool

pytestmark = pytest.mark.process

STORED = [
    "leave_the_block",
    "exit_in_the_block",
    "leave_a_generator_in_the_middle",
    "never_detach",
    "drop_the_attachment",
    "keep_an_array_alone",
    "close_the_cluster_first",
    "let_a_child_end_in_the_block",
]
DISCARDED = {"cancel_the_task": 0, "exit_with_an_error": 3}


def test_regular_exit_stores_writes(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    for way in STORED:
        with region.attach("exclusive") as memory:
            memory.write(0, b"first")
        child = pool.run("ends", way, "scratch")
        assert child.wait(DEADLINE_S) == 0, (way, child.lines)
        with region.attach("exclusive") as memory:
            assert memory.read(0, 5) == b"AFTER", (way, child.lines)


def test_exception_in_block_reports_discarded_writes(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    for way, status in DISCARDED.items():
        child = pool.run("ends", way, "scratch")
        assert child.wait(DEADLINE_S) == status, (way, child.lines)
        assert any("4096 unflushed bytes are discarded" in line for line in child.lines), way
        with region.attach("exclusive") as memory:
            assert memory.read(0, 5) == bytes(5), way


def test_exit_fails_when_writes_cannot_be_stored(pool: Pool) -> None:
    pool.cluster.region("scratch", size=4 * MIB)
    child = pool.run("ends", "lose_the_lenders", "scratch")
    child.line_with("written", DEADLINE_S)
    for node in pool.nodes.values():
        node.child.kill()
    child.say("end")
    assert child.wait(DEADLINE_S) == 1
    assert any("its unflushed writes are lost" in line for line in child.lines), child.lines
