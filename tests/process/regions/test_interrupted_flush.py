"""A region whose writer ended during a flush is refused until a program salvages it."""

import numpy as np
import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool, stopped
from weft import errors

pytestmark = pytest.mark.process


def interrupt_flush(pool: Pool, name: str, offset: int) -> None:
    """Flush to a lender and to a stopped one, and end the attachment when that has timed out."""
    region = pool.cluster.region(name)
    with pytest.raises(errors.WeftError), region.attach("exclusive") as memory:  # noqa: PT012
        memory.write(offset, b"\x01" * 4 * MIB)
        memory.flush()
        memory.write(offset, b"\x02" * 4 * MIB)
        with stopped(pool, "b"):
            memory._memory.flush(timeout_ms=2_000)  # Without the failover to the other replica.


@pytest.mark.parametrize("replicas", [1, 2])
def test_half_flushed_region_is_refused_until_it_is_salvaged(pool: Pool, replicas: int) -> None:
    region = pool.cluster.region("r", size=8 * MIB, replicas=replicas)
    interrupt_flush(pool, "r", 2 * MIB)
    for refused in (region.seal, lambda: region.attach("exclusive")):
        with pytest.raises(errors.RegionNotReady, match=r"ended during a flush.*salvage=True"):
            refused()
    assert "│ lost" in pool.command("region", "list").output

    with region.attach("exclusive", salvage=True) as memory:
        assert memory.interrupted_flush
    with pytest.raises(errors.RegionNotReady):
        region.seal()

    with region.attach("exclusive", salvage=True) as memory:
        memory.write(0, b"repaired")
        memory.flush()
        assert not memory.interrupted_flush
    with region.seal().attach("read") as memory:
        assert memory.read(0, 8) == b"repaired"


def test_half_flushed_array_is_not_indexed(pool: Pool) -> None:
    x = pool.cluster.array("x", 4 * MIB, "u1")
    interrupt_flush(pool, "x", 4096)
    wait_until(lambda: x.region.state == "damaged")
    with pytest.raises(errors.FlushInterrupted, match="salvage=True"):
        x[:]
    with x.region.attach("exclusive", salvage=True) as memory:
        memory.flush()
    assert set(np.unique(x[:])) <= {1, 2}
