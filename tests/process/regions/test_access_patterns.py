"""Access patterns on a region of another process: sequential, page edges, random, strided, and four threads at once."""

import numpy
import pytest

from tests.process.conftest import DEADLINE_S, MIB, Pool

pytestmark = pytest.mark.process


def test_access_patterns_read_right_bytes(pool: Pool) -> None:
    offsets = numpy.arange(16 * MIB)
    pool.filled("patterned", ((offsets * 31 + offsets // 4096) % 251).astype("u1").tobytes())

    # Over TCP, because the memory of local lenders would be mapped without page faults.
    reader = pool.run("patterns", "patterned", WEFT_TRANSPORT="tcp")

    assert reader.wait(2 * DEADLINE_S) == 0, reader.lines
    assert reader.lines == [f"{name} ok" for name in ("sequential", "edges", "scattered", "strided", "threads")]
