"""Caches with real lenders: what is found, what leaves, and that trouble is a miss."""

import json
import mmap
import multiprocessing
import pickle
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import numpy as np
import pytest

import weft
from harness.waiting import is_readable, wait_until
from tests.chaos.cache import CacheUsers
from tests.chaos.driver import run
from tests.chaos.workload import Sizes
from tests.process.conftest import MIB, RECIPES, Pool, content_of, stopped
from weft.config.cluster_variables import COORDINATOR
from weft.errors import BadArgument, CacheNotFound, InvalidField
from weft.kv import Blocks

pytestmark = pytest.mark.process

PATIENT_S = 20
"""A busy machine must not turn hits into misses."""
KEYS = [f"key {number}" for number in range(40)]


@pytest.fixture
def cache(pool: Pool) -> Iterator[weft.Cache]:
    with pool.cluster.cache("tests/cache", timeout=PATIENT_S) as made:
        yield made
    for left in pool.cluster.caches():
        pool.cluster.ask(pool.cluster.coordinator.delete_cache(left.name))


def resident_mib(pool: Pool) -> int:
    """The private memory of the lenders' processes."""
    statuses = (Path(f"/proc/{node.child.pid}/status").read_text() for node in pool.nodes.values())
    return sum(int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) for status in statuses) >> 10


def fill(cache: weft.Cache, mib: int) -> None:
    assert all(cache.put([f"filler {number}" for number in range(4 * mib)], [content_of(MIB // 4)] * 4 * mib))


def test_blocks_are_found_by_another_program(pool: Pool, cache: weft.Cache) -> None:
    sizes = [0, 1, 4_095, 4_096, 70_000] * 30 + [5 * MIB + 1]
    blocks = [content_of(size, str(number)) for number, size in enumerate(sizes)]
    keys = [f"block {number}" if number % 2 else bytes([number]) * 512 for number in range(len(blocks))]
    assert cache.put(keys, blocks) == [True] * len(keys)
    with pickle.loads(pickle.dumps(cache)) as other:
        buffers = [bytearray(len(block)) for block in blocks]
        assert other.get(["absent", *keys], [bytearray(9), *buffers]) == [False] + [True] * len(keys)
        assert buffers == blocks
        assert other.exists([keys[0], "absent"]) == [True, False]
        assert other.drop([keys[0], "absent"]) == [True, False]
    assert (cache.read(keys[0]), cache.read(keys[4])) == (None, blocks[4])
    assert all(counts.blocks > 15 for counts in cache.stats().lenders.values())


def test_block_of_another_size_is_missed_and_replaced(cache: weft.Cache) -> None:
    cache.write("array", np.arange(8, dtype="f4"))
    assert cache.get(["array"], [np.empty(8, "f2")]) == [False]
    cache.write("array", np.arange(8, dtype="f2"))
    assert cache.read("array") == np.arange(8, dtype="f2").tobytes()


def test_block_larger_than_a_frame_is_moved_whole(pool: Pool, cache: weft.Cache) -> None:
    pool.lend("large", 512)
    block, keys = np.arange((64 * MIB + 4_104) // 8), (f"large {number}" for number in range(20))
    with pool.cluster.cache(cache.name, timeout=PATIENT_S) as anew:
        # The other two lenders have no space for it.
        key = next(key for key in keys if anew.write(key, block))
        assert anew.read(key) == memoryview(block).cast("B")


def test_block_unused_for_longest_leaves(pool: Pool, cache: weft.Cache) -> None:
    with pool.cluster.cache("small", size="8MiB", timeout=PATIENT_S) as small:
        for number in range(200):
            assert small.write(f"block {number}", bytes(MIB // 4))
            assert small.exists(["block 0"]) == [True]
        assert small.exists(["block 1", "block 199"]) == [False, True]
        total = small.stats().total
        assert (total.used_bytes, total.evictions) == (8 * MIB, 200 - 32)
        assert not small.write("too large", bytes(5 * MIB))
        assert small.stats().total.blocks == 32, "blocks left for one that could not fit"


def test_block_expires(cache: weft.Cache) -> None:
    assert cache.write("brief", b"x", ttl=0.05) is cache.write("lasting", b"x", ttl=600) is True
    wait_until(lambda: cache.exists(["brief", "lasting"]) == [False, True])


@pytest.mark.usefixtures("new_lenders")
def test_region_and_deletion_take_memory_back(pool: Pool, cache: weft.Cache) -> None:
    before_mib = resident_mib(pool)
    fill(cache, 200)
    assert 100 <= resident_mib(pool) - before_mib <= 128 + 16
    region = pool.cluster.region("takes", size="96MiB", lenders=2).wait_ready()
    assert cache.stats().total.used_bytes <= 32 * MIB
    assert resident_mib(pool) - before_mib <= 32 + 16
    assert cache.exists(["filler 0", "filler 799"]) == [True, False]
    region.delete()
    cache.delete()
    wait_until(lambda: resident_mib(pool) - before_mib <= 12)
    with pool.cluster.cache(cache.name, timeout=PATIENT_S) as again:
        assert again.stats().total.blocks == 0


def test_lender_that_is_gone_has_misses_until_it_is_back(pool: Pool, cache: weft.Cache) -> None:
    assert all(cache.put(KEYS, [b"x"] * 40))
    at_a = cache.stats().lenders["a"].blocks
    with pool.cluster.cache(cache.name, timeout=0.3) as hasty, stopped(pool, "b"):
        wait_until(lambda: sum(hasty.exists(KEYS)) == at_a)
        assert "b" in hasty.stats().troubles
    pool.nodes["b"].child.kill()
    assert sum(cache.put(KEYS, [b"x"] * 40)) == at_a
    pool.lend("b")
    # Calls do not prolong the time for which a lender is left alone.
    wait_until(lambda: all(cache.put(KEYS, [b"x"] * 40)))


def test_writers_of_one_key_store_it_once(cache: weft.Cache) -> None:
    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(lambda _: all(cache.put(KEYS, [bytes(100_000)] * 40)), range(8)))
    assert cache.stats().total.stores == 40


def test_write_that_breaks_off_stores_nothing(pool: Pool, cache: weft.Cache, tmp_path: Path) -> None:
    with (tmp_path / "block").open("w+b") as file, pool.cluster.cache(cache.name, timeout=PATIENT_S) as writer:
        file.truncate(16 * MIB)
        with mmap.mmap(file.fileno(), 0) as block:
            # The kernel sends the first half, and fails at the second.
            file.truncate(8 * MIB)
            writer.write("half", block)
    assert cache.exists(["half"]) == [False]
    wait_until(lambda: cache.write("half", b"whole") and cache.read("half") == b"whole")


def test_forked_worker_has_its_own_connections(cache: weft.Cache) -> None:
    cache.write("parent", b"before")

    def work() -> None:
        assert cache.read("parent") == b"before"
        assert cache.write("child", b"after")
        cache.close()

    worker = multiprocessing.get_context("fork").Process(target=work)
    worker.start()
    worker.join(30)
    assert (worker.exitcode, cache.read("child"), cache.stats().troubles) == (0, b"after", {})


def test_wrong_arguments_are_named(pool: Pool, cache: weft.Cache) -> None:
    for call, message in (
        (lambda: cache.get(["a", "b"], [bytearray(1)]), "2 keys and 1 buffers"),
        (lambda: cache.exists(["a", 7]), r"keys\[1\] must be str or bytes"),
        (lambda: cache.exists(["k" * 513]), "more than 512 bytes"),
        (lambda: cache.write("a", b"", ttl=0), "ttl"),
    ):
        with pytest.raises(BadArgument, match=message):
            call()
    with pytest.raises(TypeError):
        cache.exists("one key")
    with pytest.raises(InvalidField, match="a cache name must be"):
        pool.cluster.cache("no spaces")
    with pytest.raises(CacheNotFound):
        pool.cluster.ask(pool.cluster.coordinator.delete_cache("absent"))


def test_commands_and_metrics_show_counts(pool: Pool, cache: weft.Cache) -> None:
    def command(*arguments: str) -> str:
        child = pool.run_module("weft.cli", *arguments)
        assert child.wait(30) == 0
        return "\n".join(child.lines)

    assert "at most 16.0 MiB, on 2 machines" in command("cache", "create", cache.name, "--size", "16MiB")
    cache.put(KEYS[:3], [b"x"] * 3)
    cache.exists(KEYS[:2])
    assert [cache.read(key) for key in KEYS[2:4]] == [b"x", None]
    wait_until(lambda: (counts := pool.cluster.caches()[0].counts).hits + counts.misses == 4)
    assert re.search(r"tests/cache +16.0 MiB +12.0 KiB +3 +3 +1 +75% +0 +\d+ s", command("status").replace("│", ""))
    assert json.loads(command("cache", "list", "--json"))["caches"][0]["counts"]["blocks"] == 3
    metrics = httpx.get(f"{pool.url}/metrics", headers={"accept": "text/plain"}, trust_env=False).text
    assert 'weft_cache_blocks{cache="tests/cache"} 3' in metrics


def test_every_batch_of_lmcache_ends(pool: Pool, cache: weft.Cache, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_SECRET", pool.secret)
    stores = [Blocks(cache.name, name=name, coordinator=pool.url, timeout=PATIENT_S) for name in ("f16", "bf16")]

    def end_of(store: Blocks, number: int) -> tuple[object, ...]:
        assert is_readable(store.event_fd(), 30)
        ((ended, *outcome),) = store.drain_completions()
        assert ended == number
        return tuple(outcome)

    one, other = stores
    view = memoryview(bytearray(3))
    assert end_of(one, one.submit_batch_set(["k"], [memoryview(b"abc")])) == (True, "", [True])
    assert (end_of(one, one.submit_batch_get(["k"], [view])), view) == ((True, "", [True]), b"abc")
    assert end_of(other, other.submit_batch_exists(["k"])) == (True, "", [False])
    assert end_of(one, one.submit_batch_set(["large"], [memoryview(bytes(65 * MIB))]))[0] is False
    assert end_of(one, one.submit_batch_get(["k"], []))[0] is False
    for store in stores:
        store.close()


def test_program_of_recipe_runs_twice(pool: Pool, cache: weft.Cache) -> None:
    (program,) = re.findall(r"```python\n(.*?)```", (RECIPES / "cache-any-bytes.md").read_text(), re.DOTALL)
    for _ in range(2):
        child = pool.crew.start("recipe", "-c", program, environment={COORDINATOR: pool.url})
        assert child.wait(30) == 0, child.lines
    wait_until(lambda: any(one.name == "squares" and one.counts.blocks for one in pool.cluster.caches()))


def test_disturbed_cache_gives_right_bytes_or_a_miss() -> None:
    run(CacheUsers, 1, Sizes(evictions=5_000, pause_s=0.3))
