"""The requests, round trips, threads and bytes that small and strided operations take."""

import gc
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool
from tests.process.programs.one_replica import read_avoiding
from weft import errors
from weft.api.client import coordinator_api
from weft.client.arrays import keep_alive
from weft.client.formats import tables
from weft.client.regions.array_link import ArrayLink
from weft.client.regions.holder_lock import region_key
from weft.client.regions.temporary_regions import end_abandoned

pytestmark = pytest.mark.process

Cost = Callable[[Callable[[], object]], Counter[str]]
TRIES = 5
"""On a busy machine, lenders may take longer than a request for a grant waits. That costs two more requests."""
TENSORS = {f"layer{number}": np.full(256, number, "f4" if number % 2 else "i2") for number in range(500)}


@pytest.fixture(autouse=True)
def over_tcp(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")


@pytest.fixture
def cost(monkeypatch: pytest.MonkeyPatch) -> Cost:
    """Runs a function, and counts what it has done."""
    calls: list[str] = []

    def count(owner: object, name: str, kind: str) -> None:
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given, **named: calls.append(kind) or original(*given, **named))

    count(coordinator_api, "perform", "requests")
    count(ArrayLink, "read", "round trips")
    count(ArrayLink, "write", "round trips")
    count(threading.Thread, "start", "threads")
    count(tables, "_parquet_batches", "decodings")

    def measure(work: Callable[[], object]) -> Counter[str]:
        calls.clear()
        work()
        return Counter(calls)

    return measure


def connections() -> Iterator[socket.socket]:
    """The established TCP connections of this process. Each is valid until the next."""
    for entry in Path("/proc/self/fd").iterdir():
        with suppress(OSError), socket.fromfd(int(entry.name), socket.AF_INET, socket.SOCK_STREAM) as one:
            if one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\1":
                yield one


def written_bytes() -> int:
    """The sum of their `tcpi_bytes_acked`."""
    return sum(
        struct.unpack("120xQ", one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 128))[0] for one in connections()
    )


def test_small_value_needs_no_attachment_and_no_thread(pool: Pool, cost: Cost) -> None:
    costs = (cost(lambda: pool.cluster.share("v", {"epochs": 10})) for _ in range(TRIES))
    assert any(one <= Counter({"requests": 4, "round trips": 1}) for one in costs)
    assert cost(lambda: pool.cluster.shared("v")) == {"requests": 2, "round trips": 1}


def test_small_array_is_created_and_deleted_without_polling(
    pool: Pool, cost: Cost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator_api, "_RELEASE_MS", 20_000)
    costs = []
    for _ in range(TRIES):
        costs.append(cost(lambda: pool.cluster.array("x", (100, 100), "f4")))
        assert cost(lambda: pool.cluster.delete("x")) == {"requests": 2}
    assert any(one <= Counter({"requests": 2, "round trips": 1}) for one in costs)
    assert pool.cluster.regions() == []


def test_existing_array_is_opened_after_another_was_created(pool: Pool) -> None:
    pool.cluster.array("x", 3, "i8")[:] = 7
    assert pool.cluster.array("x", 3)[:].tolist() == [7, 7, 7]
    pool.cluster.array("y", 3)
    with pytest.raises(ValueError, match="shape"):
        pool.cluster.array("x", 4)


def test_small_operations_reuse_their_connections(pool: Pool) -> None:
    def connections_after(name: str) -> set[tuple[str, int]]:
        pool.cluster.share("v", name, replicas=2)
        assert pool.cluster.shared("v") == name
        assert pool.cluster.array(name, 3, replicas=2)[0] == 0
        ports = {node.port for node in pool.nodes.values()}
        return {one.getsockname() for one in connections() if one.getpeername()[1] in ports}

    gc.collect()
    assert connections_after("x") == connections_after("y") != set()


def test_value_is_read_after_a_kept_connection_has_ended(pool: Pool) -> None:
    pool.cluster.share("v", 1, replicas=1)
    for one in connections():
        if one.getpeername()[1] in {node.port for node in pool.nodes.values()}:
            one.shutdown(socket.SHUT_RDWR)
    assert pool.cluster.shared("v") == 1


@pytest.mark.parametrize("is_published", [False, True])
def test_failed_share_of_a_small_value_leaves_one_whole_value(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, is_published: bool
) -> None:
    pool.cluster.share("v", "old")
    publish = pool.cluster.coordinator.publish

    def time_out(*given: Any, **named: Any) -> None:
        if is_published:
            pool.cluster.ask(publish(*given, **named))
        raise errors.TimedOut("no reply")

    monkeypatch.setattr(pool.cluster.coordinator, "publish", time_out)
    with pytest.raises(errors.TimedOut):
        pool.cluster.share("v", "new")
    wait_until(lambda: len(pool.cluster.regions()) == 1)
    assert pool.cluster.shared("v") == ("new" if is_published else "old")


@pytest.mark.parametrize("suffix", [".npz", ".safetensors"])
def test_small_tensors_travel_together(pool: Pool, cost: Cost, tmp_path: Path, suffix: str) -> None:
    value, path = TENSORS | {"large": np.arange(MIB // 8), "last": np.array(7, "u1")}, tmp_path / f"many{suffix}"
    pool.cluster.share("v", value)
    saved = pool.cluster.shared_values()["v"]
    for work in (lambda: saved.save(path), lambda: pool.cluster.load(path, tensors="numpy")):
        counts = cost(work)
        assert max(counts["round trips"], counts["threads"]) <= 8
    np.testing.assert_equal(dict(pool.cluster.shared("many")), value)


@pytest.mark.parametrize(("block_bytes", "decodings"), [(MIB, 1), (MIB // 8, 2)])
def test_table_is_decoded_twice_only_if_it_is_large(
    pool: Pool, cost: Cost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, block_bytes: int, decodings: int
) -> None:
    monkeypatch.setattr("weft.client.formats.blocks.BLOCK_BYTES", block_bytes)
    table = pa.table({f"c{number}": np.arange(20_000) + number for number in range(8)})
    pq.write_table(table, tmp_path / "t.parquet")
    assert cost(lambda: pool.cluster.load(tmp_path / "t.parquet"))["decodings"] == decodings
    assert pool.cluster.shared("t").equals(table)


def test_large_value_is_attached_only_if_its_writing_takes_long(
    pool: Pool, cost: Cost, monkeypatch: pytest.MonkeyPatch
) -> None:
    value = np.arange(MIB)
    monkeypatch.setattr(keep_alive, "_DELAY_S", 3600)
    assert cost(lambda: pool.cluster.share("v", value))["requests"] <= 5
    write = ArrayLink.write

    def write_when_attached(link: ArrayLink, *given: Any) -> None:
        wait_until(lambda: pool.cluster.region(link.key.name).info.attachments)
        write(link, *given)

    monkeypatch.setattr(keep_alive, "_DELAY_S", 0)
    monkeypatch.setattr(ArrayLink, "write", write_when_attached)
    pool.cluster.share("v", value + 1)
    assert not pool.cluster.region("v").info.attachments
    assert np.array_equal(pool.cluster.shared("v", copy=True), value + 1)


@pytest.mark.parametrize("delay_s", [0, 3600])
def test_interrupted_share_leaves_no_region(pool: Pool, monkeypatch: pytest.MonkeyPatch, delay_s: int) -> None:
    def interrupt(link: ArrayLink, *_: object) -> None:
        wait_until(lambda: delay_s or pool.cluster.region(link.key.name).info.attachments)
        raise KeyboardInterrupt

    monkeypatch.setattr(keep_alive, "_DELAY_S", delay_s)
    monkeypatch.setattr(ArrayLink, "write", interrupt)
    with pytest.raises(KeyboardInterrupt):
        pool.cluster.share("v", np.arange(MIB))
    wait_until(lambda: not pool.cluster.regions())


def test_replaced_value_outlives_its_creator_while_it_is_read(pool: Pool) -> None:
    pool.cluster.share("v", np.arange(MIB))
    name = pool.cluster.region("v").info.name
    with pool.cluster.region(name).attach("read"):
        pool.cluster.share("v", "newer")
        assert pool.cluster.ask(end_abandoned(pool.cluster.coordinator, [region_key(name)])) == {}
        assert pool.cluster.region(name).info.state == "ready"


@pytest.mark.parametrize("value", [7, np.arange(MIB, dtype="u1").reshape(512, 2048)], ids=["fill", "write"])
def test_strided_write_sends_no_address_for_each_element(pool: Pool, value: Any) -> None:
    image = pool.cluster.array("image", (512, 2048, 3), "u1", replicas=1)
    before = written_bytes()
    image[:, :, 0] = value
    assert 0 < written_bytes() - before < np.asarray(value).nbytes + MIB // 16
    assert (image[:, :, 0] == value).all()
    assert not image[:, :, 1:].any()


def test_interleaved_writers_keep_each_others_elements(pool: Pool) -> None:
    x = pool.cluster.array("x", (MIB // 2, 3), "u2", replicas=2)
    counts = np.arange(len(x), dtype="u2")

    def write(column: int) -> None:
        for turn in range(5):
            x[:, column] = turn
            x[:, column] = counts + column

    with ThreadPoolExecutor() as threads:
        list(threads.map(write, range(3)))
    assert np.array_equal(x[...], counts[:, None] + np.arange(3, dtype="u2"))
    assert np.array_equal(read_avoiding(x, "a"), read_avoiding(x, "b"))
