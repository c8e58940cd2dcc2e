"""An array that has lost rows names them, gets memory again, and never reads them as zeros."""

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import MIB
from weft import errors

pytestmark = pytest.mark.process

CONTENT = np.arange(1, 1 + 9 * MIB // 8, dtype="i8")[: 1000 * 1100].reshape(1000, 1100)


def lose(pool, name):
    pool.nodes[name].child.process.kill()
    assert pool.command("node", "remove", name, "--force").exit_code == 0


def is_readable(x, index):
    try:
        np.testing.assert_array_equal(x[index], CONTENT[index])
    except errors.PageUnavailable:
        return False
    return True


@pytest.mark.parametrize(("lender", "is_sealed"), [("a", False), ("b", True)])
def test_lost_rows_raise_until_they_are_rewritten(pool, lender, is_sealed):
    x = pool.cluster.array("x", data=CONTENT, replicas=1)
    with weft.connect(pool.url, secret=pool.secret) as other:
        stale = other.array("x")
        assert (x.lost_rows, is_readable(stale, ...)) == ([], True)
        if is_sealed:
            x.seal()
        lose(pool, lender)
        lost, is_lost = x.lost_rows, np.zeros(len(CONTENT), bool)
        for rows in lost:
            is_lost[rows] = True
        assert len(lost) > 1
        assert is_readable(x, np.flatnonzero(~is_lost))
        assert x.repair() == lost
        if is_sealed:
            assert (x.seal().repair(), x.region.sealed) == (lost, False)
        for handle in (stale, x):
            assert [is_readable(handle, row) for row in range(0, 1000, 7)] == (~is_lost[::7]).tolist()
            assert is_readable(handle, ~is_lost)
            assert not any(is_readable(handle, index) for index in (..., is_lost, (slice(None), 0), slice(0, None, 9)))
        first = lost[0].start
        with pytest.raises(errors.PageUnavailable, match="whole rows"):
            x[first, 0] = 1
        with pytest.raises(errors.RegionNotReady, match="lost rows"):
            x.region.attach("exclusive", salvage=True)
        x[[first + 2, first]] = CONTENT[[first + 2, first]]
        assert [is_readable(stale, first + row) for row in range(3)] == [True, False, True]
        assert x.region.state == "damaged"
        for rows in x.lost_rows:
            x[rows] = CONTENT[rows]
        assert (x.lost_rows, x.region.state, is_readable(stale, ...)) == ([], "ready", True)
    np.testing.assert_array_equal(x.seal().map(), CONTENT)


def test_damaged_array_grows_only_after_its_repair_and_can_lose_more(pool):
    x = pool.cluster.array("x", data=CONTENT, replicas=1)
    lose(pool, "a")
    with pytest.raises(errors.RegionNotReady, match="repair"):
        x.append(CONTENT[:1])
    first = x.repair()[0]
    x[first] = CONTENT[first]
    assert x.append(CONTENT[:500]) == 1000
    pool.nodes["b"].child.process.kill()
    pool.lend("b")
    wait_until(lambda: x.region.info.lost_extents)
    assert x.repair() == [slice(0, 1500)]
    x.resize((0, 1100))
    x.resize((2, 1100))
    assert (x.lost_rows, x[:].any(), x.region.state) == ([], False, "ready")
