"""The pager in two processes: local pages, remote pages, and peers that register late."""

import contextlib
import mmap
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, Pool, SharedPool
from tests.rust_libraries import built_library
from weft.cli.demo.crew import Child
from weft.model.errors import BadArgument

pytestmark = pytest.mark.process

IN_PLACE = {"WEFT_PAGER_SHARING": "first-touch"}
"""A mode in which the pages whose owner was set are read in place."""


def register(pool: Pool, *node_ids: int) -> None:
    """Register nodes with numbers as ids."""
    for node_id in node_ids:
        body = {"node_id": node_id, "hostname": f"node{node_id}", "ip_address": "127.0.0.1", "cpu_count": 2}
        answer = httpx.post(f"{pool.url}/nodes", json={**body, "memory_mb": 1024, "status": "active"})
        assert answer.status_code == 200, answer.text


def start_pager(pool: Pool, node_id: int, **environment: str) -> Child:
    child = pool.run("pager", node_id, 2, pool.url, **environment)
    child.line_with(f"pager {node_id} up", DEADLINE_S)
    return child


def ask(child: Child, line: str, part: str) -> str:
    child.say(line)
    return child.line_with(part, DEADLINE_S)


@pytest.fixture
def new_pool(pools: SharedPool) -> Iterator[Pool]:
    """A pool whose metrics have no faults of earlier tests."""
    pools.close()
    with pools.borrow() as pool:
        yield pool


def test_remote_page_comes_from_its_owner(new_pool: Pool) -> None:
    pool = new_pool
    register(pool, 0, 1)
    first, second = start_pager(pool, 0), start_pager(pool, 1)
    assert ask(second, "own 0 8", "owned") == "owned Local()"
    assert ask(first, "peers 1", "peers") == "peers [1]"

    assert ask(first, "remote 5 1", "remote") == "remote Remote(node_id=1)"
    assert ask(first, "read 5", "bytes") == "bytes 101 101"
    assert ask(first, "read 9", "bytes") == "bytes 0 0"
    assert ask(first, "stats", "stats") == "stats 1 1 0.5"

    for child in (first, second):
        child.say("stop")
        assert child.line_with("stopped", DEADLINE_S)
        assert child.wait(DEADLINE_S) == 0
    # Each reported its faults, at the latest when it stopped.
    metrics = httpx.get(f"{pool.url}/metrics").json()
    assert metrics["remote_miss_ratio"] == 0.1
    assert metrics["avg_fault_latency_us"] > 0


def test_pager_spares_memory_of_node_with_its_number(pool: Pool) -> None:
    pool.lend("0")
    region = pool.cluster.region("kept", size=6 << 20)
    assert len(region.info.layout.bands[0].extents) == 3
    child = start_pager(pool, 0)
    child.say("stop")
    assert child.wait(DEADLINE_S) == 0
    assert region.refresh().info.state == "ready"


def test_pager_removes_only_the_node_that_it_added(pool: Pool) -> None:
    register(pool, 1)
    pagers = start_pager(pool, 0), start_pager(pool, 1)
    assert ask(pagers[1], "peers 1", "peers") == "peers [0]"
    for child in pagers:
        child.say("stop")
        assert child.wait(DEADLINE_S) == 0
    assert [member.node_id for member in pool.cluster.describe().members] == [1, "a", "b"]


def test_killed_pager_can_be_restarted(pool: Pool) -> None:
    start_pager(pool, 1).kill()
    owner, reader = start_pager(pool, 1), start_pager(pool, 0)
    ask(owner, "own 0 1", "owned")
    ask(reader, "remote 0 1", "remote")
    assert ask(reader, "read 0", "bytes") == "bytes 101 101"


def rust_example(name: str, package: str) -> Path:
    sources = [f"{crate}/src" for crate in ("capi", "compat-pager", "rdma-transport", "transport", "verbs", "wire")]
    return built_library(name, package, sources, folder="examples")


def test_pages_come_by_rdma_until_the_device_is_removed(pool: Pool, slot: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "device").touch()
    register(pool, 0, 1)
    slot = slot | IN_PLACE
    start_pager(pool, 1).kill()  # Its next run must not lose its device's record.
    owner = start_pager(pool, 1, **slot)
    ask(owner, "own 100 800", "owned")

    def reader_by_rdma() -> Child | None:
        """On a busy machine the fake device may miss its deadline, and some pages come over TCP."""
        reader = start_pager(pool, 0, **slot)
        _, total, by_rdma = ask(reader, "sum 100 512 1", "sum").split()
        assert total == str(512 * 101)
        return reader if by_rdma == "512" else reader.kill()

    reader = wait_until(reader_by_rdma)
    assert reader is not None
    # Pages that the owner never touched are not pinned. They come over TCP, as zeros, and stay without an owner.
    # The scan ends before page 99, so that its readahead does not reach the pinned pages.
    assert ask(reader, "sum 0 90 1", "sum") == "sum 0 512"
    assert ask(owner, "stats", "stats").startswith("stats 800 0")
    (tmp_path / "device").unlink()
    assert ask(reader, "sum 612 412 1", "sum").startswith(f"sum {288 * 101} ")
    wait_until(lambda: pool.cluster.endpoints().endpoints["1"].transport_type == "tcp")


def test_rust_programs_of_the_pager_api_run(pool: Pool, slot: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "device").touch()
    register(pool, 0, 1)
    two_nodes, fetch_page = rust_example("two_nodes", "pager"), rust_example("fetch_page", "rdma-transport")
    # The secret is where a coordinator of this user keeps it.
    (tmp_path / "secret").touch(0o600)
    (tmp_path / "secret").write_text(pool.secret + "\n")
    slot = slot | IN_PLACE
    environment = {"PATH": os.environ["PATH"], "WEFT_DATA_DIR": str(tmp_path), "WEFT_COORDINATOR": pool.url, **slot}

    def run(*command: object) -> str:
        done = subprocess.run([*map(str, command)], env=environment, capture_output=True, text=True, timeout=DEADLINE_S)
        return done.stdout + done.stderr

    start_pager(pool, 1).kill()
    with subprocess.Popen(
        [two_nodes, "1", pool.url], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as owner:
        assert owner.stdout is not None
        assert owner.stdout.readline() == b"node 1 has 1024 pages\n"

        def reads_by_rdma() -> bool:
            said = run(two_nodes, 0, pool.url)
            assert said.startswith("node 0 read 1024 right pages"), said
            return said.endswith(" 1024 by RDMA\n")

        wait_until(reads_by_rdma)
        assert run(fetch_page, 0, 1, 7 * 4096 + 5) == "4096 bytes: [7, 7, 7, 7]\n"
        assert "Failed to fetch page 0x400000 of node 1: " in run(fetch_page, 0, 1, 1024 * 4096)
        assert ask(start_pager(pool, 0, **slot), "sum 0 10 1", "sum").startswith("sum 45 ")
    assert owner.returncode == 0
    assert "Failed to connect to node 1: " in run(fetch_page, 0, 1, 0)
    assert "Failed to start pager: cannot reach the coordinator" in run(two_nodes, 0, "http://127.0.0.1:1")


def test_page_that_only_a_huge_page_has_made_resident_comes_from_its_owner(pool: Pool) -> None:
    register(pool, 0, 1)
    owners, readers = (mmap.mmap(-1, 6 << 20, mmap.MAP_PRIVATE) for _ in range(2))
    with contextlib.suppress(OSError):
        readers.madvise(mmap.MADV_HUGEPAGE)
    middle = 3 << 20
    owners[middle + 4096], readers[middle] = 7, 5
    with (
        weft.start_pager(owners, len(owners), 1, 2, pool.url, secret=pool.secret) as owner,
        weft.start_pager(readers, len(readers), 0, 2, pool.url, secret=pool.secret) as reader,
    ):
        reader.set_owner(middle // 4096 + 1, weft.Remote(owner.node_id))
        assert (readers[middle], readers[middle + 4096], reader.get_owner(middle // 4096)) == (5, 7, weft.Local())


def test_pager_takes_an_mmap_or_an_array(pool: Pool) -> None:
    register(pool, 0, 1)
    shared, array = mmap.mmap(-1, 8 * 4096), np.frombuffer(mmap.mmap(-1, 10 * 4096, mmap.MAP_PRIVATE), "u1")[16:]
    shared[4096] = 7
    with weft.start_pager(shared, len(shared), 1, 2, pool.url, secret=pool.secret, sharing="off") as owner:
        shared[2 * 4096] = 9
        with pytest.raises(BufferError):
            shared.close()
        with pytest.warns(UserWarning, match="only whole pages are shared: bytes 4080 to 40944"):
            reader = weft.start_pager(array, array.nbytes, 0, 2, pool.url, secret=pool.secret, sharing="off")
        with reader:
            assert repr(reader) == f"<PagerHandle of node 0: 9 pages, at 127.0.0.1:{reader.port}, peers [1]>"
            for page in range(4):
                reader.set_owner(page, weft.Remote(owner.node_id))
            assert list(array[reader.offset_bytes :: 4096][:4]) == [0, 7, 9, 0]
    with pytest.raises(BadArgument, match="has 32768 bytes"), shared:
        weft.start_pager(shared, 2 * len(shared), 0, 2, pool.url, secret=pool.secret)
    for wrong, size_bytes, message in (
        (bytes(8192), 8192, "writable"),
        (bytearray(9), 10, "has 9 bytes"),
        (bytearray(9), 9, "no whole page"),
        (1 << 45, 4096, "must be mapped and anonymous"),
    ):
        with pytest.raises(BadArgument, match=message):
            weft.start_pager(wrong, size_bytes, 0, 2, pool.url, secret=pool.secret)
