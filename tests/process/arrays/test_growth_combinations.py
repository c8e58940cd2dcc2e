"""Grown, small and repaired arrays together with other features."""

import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.arrays.test_growth import numbered
from tests.process.arrays.test_repair import lose
from tests.process.conftest import MIB, stop
from tests.process.recording_proxy import RecordingProxy
from weft import errors
from weft.cli.demo.cluster import start_node

pytestmark = pytest.mark.process


def test_array_that_has_lost_only_spare_memory_is_mapped_and_saved(pool, tmp_path):
    x = pool.cluster.array("x", data=numbered(0, 3000), replicas=1)
    x.resize((1000, 128))
    lose(pool, x.region.layout.bands[0].extents[1].replicas[0].node_id)
    assert (x.region.state, tuple(x.region.info.lost_extents), x.lost_rows) == ("ready", (1,), [])
    with x.region.attach("exclusive") as attachment:
        attachment.write(4096, bytes(8))
    np.testing.assert_array_equal(x.seal().map(), numbered(0, 1000))
    saved = pool.command("region", "save", "x", str(tmp_path / "x.npy"))
    assert saved.exit_code == 0, saved.output
    np.testing.assert_array_equal(np.load(tmp_path / "x.npy"), numbered(0, 1000))


def shared_bytes(pool):
    status = Path(f"/proc/{pool.nodes['a'].child.process.pid}/status").read_text()
    return 1024 * int(status.partition("RssShmem:")[2].split()[0])


def test_small_arrays_take_no_stripes_when_they_are_sealed_and_mapped(pool):
    before = shared_bytes(pool)
    for number in range(10):
        x = pool.cluster.array(f"x{number}", data=numbered(0, 3), replicas=2)
        with x.region.attach("exclusive") as attachment:
            attachment.write(4096, bytes(8))
        x.append(numbered(3, 9))
        np.testing.assert_array_equal(x.seal().map(), numbered(0, 12))
    assert shared_bytes(pool) - before < 2 * MIB


@pytest.mark.parametrize("shape", [(), (3, 0), (3, 1 + MIB // 4)])
def test_unusual_shapes_are_repaired(pool, shape):
    content = np.full(shape, 7, "i8")
    x = pool.cluster.array("x", data=content, replicas=1)
    lose(pool, x.region.layout.bands[0].extents[0].replicas[0].node_id)
    x = pool.cluster.array("x")
    x.repair()
    if content.size:
        for read in (
            lambda: x[...],
            x.sum,
            lambda: x == 7,
            lambda: np.asarray(x),
            lambda: pool.cluster.array("y", data=x),
        ):
            with pytest.raises(errors.PageUnavailable):
                np.asarray(read())
    x[...] = content
    assert (x.lost_rows, x.region.state) == ([], "ready")
    np.testing.assert_array_equal(x.seal().map(), content)


def test_grown_array_is_copied_and_saved_with_its_length(pool, tmp_path):
    x = pool.cluster.array("x", data=numbered(0, 3))
    x.append(numbered(3, 5000))
    x.seal()
    for command in (("region", "copy", "x", "y"), ("region", "save", "y", str(tmp_path / "y.npy")), ("status",)):
        result = pool.command(*command)
        assert result.exit_code == 0, result.output
    np.testing.assert_array_equal(np.load(tmp_path / "y.npy"), numbered(0, 5003))


@pytest.mark.parametrize("operation", ["save", "data", "sum", "iterate"])
def test_operation_in_blocks_ignores_rows_that_are_appended_meanwhile(pool, tmp_path, monkeypatch, operation):
    content = numbered(0, 9_000)
    x, read = pool.cluster.array("x", data=content), weft.Array.read

    def append_and_read(self, *arguments, **options):
        x.append(np.zeros((1, 128), "i8"))
        return read(self, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(weft.Array, "read", append_and_read)
        if operation == "save":
            x.save(tmp_path / "x.npy")
            result = np.load(tmp_path / "x.npy")
        elif operation == "data":
            result = pool.cluster.array("y", data=x)
        elif operation == "sum":
            result, content = x.sum(0), content.sum(0)
        else:
            result = list(x)
    np.testing.assert_array_equal(result[:], content)


def test_temporary_array_grows_in_a_forked_child(pool):
    x = pool.cluster.array("x", data=numbered(0, 3), temporary=True)
    x.append(numbered(3, 1))
    child = multiprocessing.get_context("fork").Process(target=x.append, args=(numbered(4, 3000),))
    child.start()
    child.join()
    np.testing.assert_array_equal(x[:], numbered(0, 3004))


def test_append_outlasts_a_lender_that_dies_before_it_reserves(pool):
    x = pool.cluster.array("x", data=numbered(0, 1000), replicas=1)
    [other] = set(pool.nodes) - {x.region.layout.bands[0].extents[0].replicas[0].node_id}
    stop(pool.nodes[other].child)
    with ThreadPoolExecutor() as threads:
        appending = threads.submit(x.append, numbered(1000, 5000))
        wait_until(lambda: len(x.region.layout.bands) > 1)
        lose(pool, other)
    assert appending.result() == 1000
    np.testing.assert_array_equal(x.seal().map(), numbered(0, 6000))


def test_shrink_fences_a_lender_of_a_released_band_that_lost_the_coordinator(pool):
    x = pool.cluster.array("x", data=numbered(0, 1000), replicas=1)
    with closing(RecordingProxy(int(pool.url.rpartition(":")[2]))) as proxy:
        pool.nodes["c"] = start_node(pool.crew, "c", f"http://127.0.0.1:{proxy.port}", 128 * MIB)
        x.append(numbered(1000, 2000))
        assert x.region.layout.bands[1].extents[0].replicas[0].node_id == "c"
        proxy.is_cut = True
        with weft.connect(pool.url, secret=pool.secret) as other:
            other.array("x").resize((10, 128))
        with pytest.raises(IndexError):
            x[2999]
