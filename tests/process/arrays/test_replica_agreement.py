"""The replicas of an array agree once its writers have finished or died."""

import threading
from contextlib import closing

import numpy as np
import pytest
from msgspec import structs

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, stopped
from tests.process.programs.one_replica import read_avoiding
from tests.process.recording_proxy import RecordingProxy
from weft import errors
from weft.api.arrays import ArrayGrantBody
from weft.cli.demo.cluster import start_node
from weft.config.cluster_variables import COORDINATOR

pytestmark = pytest.mark.process

OVERWRITE = """
import itertools, numpy as np, weft
x = weft.connect().array("x")
block = np.random.default_rng().integers(1 << 62, size=x.shape)
for turn in itertools.count():
    x[:] = block + turn
    print("written", flush=True)
"""


def are_equal(x, lenders="ab"):
    first, *others = (read_avoiding(x, lender) for lender in lenders)
    return all(np.array_equal(first, other) for other in others)


def first_of(x):
    return x.region.layout.bands[0].extents[0].replicas[0].node_id


def write_past_the_first_replicas(x, value):
    """As a program of 0.5.0 did that died during an assignment."""
    link = x._link
    body = ArrayGrantBody(holder="earlier")
    granted = link.session.ask(link.session.coordinator.grant_array(x.name, body))
    for extent in granted.region.layout.bands[0].extents:
        del extent.replicas[:-1]
    link._access = link._native(granted)
    x[::100_000] = value
    link._access = None


def test_overlapping_writers_leave_equal_replicas(pool: Pool) -> None:
    x = pool.cluster.array("x", MIB, "i8", replicas=2)
    blocks = np.random.default_rng(1).integers(1 << 62, size=(3, MIB))
    for _ in range(5):
        writers = [threading.Thread(target=x.__setitem__, args=(slice(None), block)) for block in blocks]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join(DEADLINE_S)
        assert are_equal(x)
    assert (x[:] == blocks).any(axis=0).all()


def test_strided_writes_and_fills_reach_both_replicas(pool: Pool) -> None:
    x, expected = pool.cluster.array("x", MIB, "i8", replicas=2), np.zeros(MIB, "i8")
    for index, value in ((slice(None), 5), (slice(3, None, 7), np.arange(len(expected[3::7]))), (slice(99, 9999), 0)):
        x[index] = expected[index] = value
        assert all(np.array_equal(read_avoiding(x, lender), expected) for lender in "ab")


def test_killed_writer_leaves_equal_replicas(pool: Pool) -> None:
    x = pool.cluster.array("x", MIB, "i8", replicas=2)
    for _ in range(3):
        writer = pool.crew.start("writer", "-c", OVERWRITE, environment={COORDINATOR: pool.url})
        writer.line_with("written", DEADLINE_S)
        writer.kill()
        wait_until(lambda: are_equal(x))


def test_seal_by_http_waits_until_replicas_are_equal(pool: Pool) -> None:
    x = pool.cluster.array("x", 4 * MIB, "i8", replicas=2)
    for _ in range(3):
        writer = pool.crew.start("writer", "-c", OVERWRITE, environment={COORDINATOR: pool.url})
        writer.line_with("written", DEADLINE_S)
        pool.cluster.ask(pool.cluster.coordinator.seal("x"))
        assert are_equal(x)
        writer.kill()
        x.unseal()


def test_new_first_replica_makes_the_others_equal(pool: Pool) -> None:
    pool.lend("c")
    x = pool.cluster.array("x", 200_000, "i8", replicas=3)
    write_past_the_first_replicas(x, -1)
    first, second, third = (one.node_id for one in x.region.layout.bands[0].extents[0].replicas)

    def read_from(lender):
        granted = x._link.refresh()
        silent = [name for name in "abc" if name != lender]
        x._link._access = x._link._native(
            structs.replace(granted, region=structs.replace(granted.region, silent=silent))
        )
        return x[:]

    assert (read_from(second)[0], read_from(third)[0]) == (0, -1)
    pool.nodes[first].child.end()
    wait_until(lambda: first_of(x) == second and not read_from(third).any())


def test_write_names_the_follower_that_fails_and_continues_without_it(pool: Pool) -> None:
    x = pool.cluster.array("x", 1000, "i8", replicas=2)
    x[:], first = 1, first_of(x)
    pool.nodes["b" if first == "a" else "a"].child.kill()
    x[:] = 2
    assert [one.node_id for one in x.region.layout.bands[0].extents[0].replicas] == [first]
    assert (x[:] == 2).all()


def test_write_is_not_acknowledged_before_the_follower_has_it(pool: Pool) -> None:
    x = pool.cluster.array("x", 1000, "i8", replicas=2)
    x[:], first = 1, first_of(x)
    writer = threading.Thread(target=x.__setitem__, args=(slice(None), 2))
    with stopped(pool, "b" if first == "a" else "a"):
        writer.start()
        writer.join(1.5)  # Long enough for the first replica to report twice that it is still forwarding.
        assert writer.is_alive()
    writer.join(DEADLINE_S)
    assert (read_avoiding(x, first) == 2).all()


@pytest.mark.parametrize("how", ["delete", "replace"])
def test_old_handle_is_refused_by_a_lender_that_lost_the_coordinator(pool: Pool, how: str) -> None:
    with closing(RecordingProxy(int(pool.url.rpartition(":")[2]))) as proxy:
        pool.nodes["c"] = start_node(pool.crew, "c", f"http://127.0.0.1:{proxy.port}", 128 * MIB)
        x = pool.cluster.array("x", data=np.ones(1000))
        assert (first_of(x), x[0]) == ("c", 1)
        proxy.is_cut = True
        wait_until(lambda: "c" in x.region.info.silent)
        with weft.connect(pool.url, secret=pool.secret) as other:
            other.delete("x") if how == "delete" else other.array("x", data=np.zeros(1000), replace=True)
        with pytest.raises(errors.RegionNotFound):
            x[1] = 5
        with pytest.raises(errors.RegionNotFound):
            x[0]
