"""Attachments that no `with` block ends: in workers, in notebook cells, and behind arrays."""

import gc
import subprocess
import sys
from typing import Any

import numpy as np
import pytest

from harness.processes import environment
from tests.process.conftest import DEADLINE_S, Pool
from weft.model.errors import AttachmentConflict, ExtentLost, OutOfRange, StillExported

pytestmark = pytest.mark.process

CELL = """
memory = cluster.region("r", size="2MiB").attach("exclusive")
table = memory.numpy("i8")
table[turn] = turn + 1
"""
LOSING_WORKER = """
import multiprocessing, weft
def work():
    global memory
    region = weft.connect().region("r", size="2MiB")
    memory = region.attach("exclusive")
    memory.write(0, b"lost")
    region.delete(force=True)
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start(); worker.join(); print(worker.exitcode)
"""


def test_workers_that_exit_normally_flush(pool: Pool) -> None:
    child = pool.run("exiting_workers")
    assert child.wait(3 * DEADLINE_S) == 0, child.lines
    stored = [line.split()[1] for line in child.lines if line.startswith("stored ")]
    # A busy worker that is terminated, and one that reports a failure, store nothing.
    assert stored == ["process-fork", "process-forkserver", "executor-fork", "pool-fork", "pool-spawn", "bare_fork-0"]


def test_worker_that_cannot_flush_exits_with_1(pool: Pool) -> None:
    variables = environment(WEFT_COORDINATOR=pool.url, WEFT_SECRET=pool.secret)
    command = [sys.executable, "-c", LOSING_WORKER]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False)
    assert done.stdout == "1\n", done.stderr
    assert "its unflushed writes are lost" in done.stderr


def test_cell_that_attaches_runs_again(pool: Pool) -> None:
    names: dict[str, Any] = {"cluster": pool.cluster, "turn": 0}
    exec(CELL, names)
    first = names["table"]
    names["turn"] = 1
    exec(CELL, names)
    assert list(first[:2]) == list(names["table"][:2]) == [1, 2]
    with pytest.raises(AttachmentConflict):
        exec(CELL, {"cluster": pool.cluster, "turn": 2})


@pytest.mark.parametrize("inner", ["exec(CELL, globals())", "cluster.region('r').attach('exclusive')"])
def test_attachment_in_use_still_conflicts(pool: Pool, inner: str) -> None:
    attach = "cluster.region('r', size='2MiB').attach('exclusive')"
    cell = f"with {attach}:\n    {inner}" if "exec" in inner else f"memory = {attach}\n{inner}"
    with pytest.raises(AttachmentConflict):
        exec(cell, {"cluster": pool.cluster, "turn": 0, "CELL": CELL})


def test_ndarray_over_the_buffer_keeps_its_attachment(pool: Pool) -> None:
    region = pool.cluster.region("r", size="2MiB")
    memory = region.attach("exclusive")
    numbers = np.ndarray((8,), "i8", buffer=memory.buffer)
    with pytest.raises(StillExported):
        memory.detach()
    del memory
    gc.collect()
    numbers[:] = 7
    del numbers
    gc.collect()
    with region.seal().attach("read") as stored:
        assert stored.read(0, 64) == np.full(8, 7, "i8").tobytes()


def test_region_of_a_dead_holder_can_be_deleted(pool: Pool) -> None:
    program = "import os, weft; m = weft.connect().region('r', size='2MiB').attach('exclusive'); os._exit(3)"
    variables = environment(WEFT_COORDINATOR=pool.url, WEFT_SECRET=pool.secret)
    assert subprocess.run([sys.executable, "-c", program], env=variables, timeout=DEADLINE_S).returncode == 3
    pool.cluster.region("r").delete()
    assert pool.cluster.regions() == []


def test_errors_of_the_native_core_name_the_region(pool: Pool) -> None:
    region = pool.cluster.region("named", size="2MiB")
    memory = region.attach("exclusive")
    with pytest.raises(OutOfRange, match="region 'named'"):
        memory.write(2 << 20, b"x")
    memory.write(0, b"x")
    region.delete(force=True)
    with pytest.raises(ExtentLost, match=r"region 'named'.*create the region again"):
        memory.flush()
    memory.detach(flush=False)
