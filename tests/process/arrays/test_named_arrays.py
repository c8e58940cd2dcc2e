"""Named arrays: opening, bad input, sealing, mapping, files, and handles in other processes."""

import gc
import multiprocessing
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool
from weft import errors

pytestmark = pytest.mark.process

ROWS = np.arange(600_000 * 4, dtype="f4").reshape(-1, 4)


def filled(pool: Pool, name: str = "x", **options: Any) -> weft.Array:
    array = pool.cluster.array(name, ROWS.shape, ROWS.dtype, **options)
    array[...] = ROWS
    return array


def names(pool: Pool) -> list[str]:
    return [region.name for region in pool.cluster.regions()]


def test_array_is_opened_by_name_with_its_dtype_and_shape(pool: Pool) -> None:
    filled(pool)
    with weft.connect(pool.url, secret=pool.secret) as other:
        x = other.array("x")
        assert (x.shape, x.dtype, x.ndim, x.size, x.nbytes, len(x)) == (
            ROWS.shape,
            "f4",
            2,
            ROWS.size,
            ROWS.nbytes,
            600_000,
        )
        assert np.array_equal(x, ROWS)
        assert np.array_equal(other.array("x", ROWS.shape)[-1], ROWS[-1])
        assert np.array_equal(list(x), ROWS)
        assert np.array_equal(x.__getitems__([5, 3]), ROWS[[5, 3]])
        out = np.empty((2, 4), "f4")
        assert x.read([9, 1], out=out) is out
        assert np.array_equal(out, ROWS[[9, 1]])
    assert repr(x) == "<Array 'x', shape (600000, 4), float32, 9.2 MiB>"
    assert "(600000, 4)" in x._repr_html_()
    for command in (["status"], ["region", "list"]):
        assert "x float32[600000, 4]" in pool.command(*command).stdout


def test_losses_name_a_shared_value_as_it_was_shared(pool: Pool) -> None:
    pool.cluster.share("settings", {"epochs": 10})
    losses = pool.command("region", "list").stdout.partition("the cluster loses")[2]
    assert " of settings" in losses
    assert "shared/" not in losses


def test_bad_input_raises_what_numpy_users_expect_and_changes_nothing(pool: Pool) -> None:
    x, array = filled(pool), pool.cluster.array
    pool.cluster.region("plain", "2MiB")
    cases = [
        (IndexError, "index 600000 is out of bounds for axis 0", lambda: x.__setitem__([0, 600_000], 1)),
        (ValueError, r"could not broadcast .* \(3,\) into shape \(600000, 4\)", lambda: x.__setitem__(..., [1, 2, 3])),
        (ValueError, "could not convert string", lambda: x.__setitem__(0, np.array(["1", "2", "3", "x"]))),
        (ValueError, r"exists with shape \(600000, 4\) and dtype float32, not shape \(5,\)", lambda: array("x", 5)),
        (ValueError, "not shape .* and dtype int8", lambda: array("x", dtype="i1")),
        (errors.CapacityExceeded, "cannot get 3 replicas", lambda: array("x", ROWS.shape, replicas=3)),
        (ValueError, "a region without a dtype", lambda: array("plain")),
        (ValueError, "negative dimensions", lambda: array("y", (-1, 2))),
        (ValueError, "too big", lambda: array("y", (2**40, 2**40))),
        (ValueError, "out must have shape", lambda: x.read(0, out=np.empty(4))),
        (ValueError, "has to be copied", lambda: x.__array__(copy=False)),
        (TypeError, "Python objects", lambda: array("y", 3, object)),
        (TypeError, "Python objects", lambda: array("y", 3, [("a", "O")])),
        (TypeError, "has no size", lambda: array("y", 3, str)),
        (TypeError, "integer", lambda: array("y", (2.5,))),
        (TypeError, "to store existing data", lambda: array("y", np.ones((2, 3)))),
        (MemoryError, r"cannot allocate uint8\[1073741824\].*lend", lambda: array("y", 1 << 30, "u1")),
        (errors.RegionNotFound, "give a shape", lambda: array("y")),
        (errors.RegionNotSealed, "seal it", x.map),
    ]
    for kind, message, call in cases:
        with pytest.raises(kind, match=message):
            call()
    assert np.array_equal(x, ROWS)
    assert names(pool) == ["plain", "x"]


def test_threads_write_interleaved_bytes_of_the_same_pages(pool: Pool) -> None:
    def write(column: int) -> None:
        pool.cluster.array("x", (2_000, 64), "u1", replicas=2)[:, column] = column

    with ThreadPoolExecutor(64) as threads:
        list(threads.map(write, range(64)))
    assert (pool.cluster.array("x")[...] == np.arange(64)).all()


def test_coordinator_is_asked_once_per_process(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    pickled = pickle.dumps(filled(pool))
    pickle.loads(pickled)[0]
    monkeypatch.setattr(weft.Cluster, "ask", None)
    pickle.loads(pickled)[1] = 7
    assert pickle.loads(pickled)[1, 0] == 7
    assert len(pickled) < 1_000
    monkeypatch.undo()


def _write_row(array: weft.Array, row: int) -> None:
    array[row] = array[row] + 1


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_workers_use_a_handle_and_leave_the_parents_connections(pool: Pool, method: str) -> None:
    x = filled(pool, temporary=True)
    workers = [multiprocessing.get_context(method).Process(target=_write_row, args=(x, row)) for row in (0, 1)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [0, 0]
    assert np.array_equal(x[:3], ROWS[:3] + np.array([[1], [1], [0]]))


def test_sealing_fences_off_writers_until_it_is_undone(pool: Pool) -> None:
    x = filled(pool)
    assert x.__dask_tokenize__() != x.__dask_tokenize__()
    assert pool.command("region", "seal", "x").exit_code == 0
    token = x.__dask_tokenize__()
    with weft.connect(pool.url, secret=pool.secret) as other:
        y = other.array("x")
        with pytest.raises(errors.RegionSealed, match="unseal"):
            y[0] = 1
        assert np.array_equal(y.map(), ROWS)
        assert y.__dask_tokenize__() == token
        gc.collect()
        x.unseal()
        y[0] = 1
        x.seal()
        with pytest.raises(errors.RegionSealed):
            y[0] = 2
    assert x[0, 0] == 1
    assert x.__dask_tokenize__() != token


def test_handle_outlives_the_block_of_its_cluster(pool: Pool) -> None:
    """nd2 issue 19: a lazy array is returned from a `with` block."""
    filled(pool)
    with weft.connect(pool.url, secret=pool.secret) as other:
        x = other.array("x")
    assert np.array_equal(x.seal(), ROWS)


def test_dask_stores_one_source_into_two_arrays(pool: Pool) -> None:
    import dask.array  # `make test` imports this file without Dask.

    """dask issue 2837. Equal tokens of the targets would merge their tasks."""
    targets = [pool.cluster.array(name, ROWS.shape, "f4") for name in "ab"]
    dask.array.store([dask.array.from_array(ROWS)] * 2, targets, lock=False)
    assert all(np.array_equal(target, ROWS) for target in targets)


def test_deleting_fences_off_writers_also_from_a_successor(pool: Pool) -> None:
    x = filled(pool)
    x.delete()
    with pytest.raises(errors.RegionNotFound):
        x[0] = 1
    successor = pool.cluster.array("x", ROWS.shape, "f4")
    for call in (lambda: x.__setitem__(0, 1), lambda: x[0], x.seal, x.delete):
        with pytest.raises(errors.RegionNotFound, match="its name was reused"):
            call()
    assert not successor[...].any()


def test_writable_mapping_excludes_indexing(pool: Pool) -> None:
    x = filled(pool)
    with x.region.attach("exclusive") as memory:
        with pytest.raises(errors.AttachmentConflict, match="mapped for writing by tests"):
            x[0] = 5
        memory.write(4_096, np.float32(9).tobytes())
    assert x[0].tolist() == [9, 1, 2, 3]


def test_mapping_is_lazy_read_only_and_outlives_its_cluster(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    filled(pool).seal()
    with weft.connect(pool.url, secret=pool.secret) as other:
        view = other.array("x").map(local="8MiB")
        [attachment] = other.attachments
        assert attachment.stats().resident_bytes < MIB
        del attachment
    assert isinstance(view, np.ndarray)
    assert not view.flags.writeable
    assert np.array_equal(view, ROWS)
    del view
    gc.collect()
    assert pool.cluster.region("x").info.attachments == []


def test_mapping_is_a_copy_where_paging_is_unavailable(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(**_: object) -> None:
        raise errors.NoPrivilege("userfaultfd is forbidden")

    x = filled(pool).seal()
    pool.cluster.share("v", ROWS)
    monkeypatch.setattr("weft.dataplane.RegionMemory.map", refuse)
    for view in (x.map(), pool.cluster.shared("v")):
        assert np.array_equal(view, ROWS)
        assert not view.flags.writeable
    with pytest.raises(MemoryError, match=r"needs 9\.2 MiB .* only 8\.0 MiB .* userfaultfd is forbidden"):
        x.map(local="8MiB")


def test_saved_array_is_a_npy_file(pool: Pool, tmp_path: Path) -> None:
    expected = np.array([(1, "ä"), (2, "bc")], [("näme", ">i2"), ("text", "U2")])
    x = pool.cluster.array("x", 2, expected.dtype)
    x[:] = expected
    x.seal()
    assert pool.command("region", "copy", "x", "y").exit_code == 0
    assert np.array_equal(pool.cluster.array("y"), expected)
    assert pool.command("region", "save", "y", str(tmp_path / "y.npy")).exit_code == 0
    assert np.array_equal(np.load(tmp_path / "y.npy"), expected)


def test_temporary_array_is_deleted_with_its_last_handle(pool: Pool) -> None:
    first, second = filled(pool, temporary=True), pool.cluster.array("x")
    del first
    assert second[1, 0] == 4
    del second
    wait_until(lambda: not names(pool))


def test_long_copy_shows_progress_on_a_terminal(pool: Pool, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    x = filled(pool)
    monkeypatch.setattr("weft.client.arrays.copying._SHOWN_BYTES_MIN", MIB)
    x[...]
    assert capsys.readouterr().err == ""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    x[...] = x[...]
    shown = capsys.readouterr().err
    assert "reading x" in shown
    assert "writing x" in shown
