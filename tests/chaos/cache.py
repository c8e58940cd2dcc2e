"""A cache beside what it should hold: every read gives the right bytes or a miss, within its deadline.

Threads put, get and drop blocks of many sizes, more than fit. Meanwhile lenders are stopped, killed and started again,
regions take their memory, and the cache changes its size. `make chaos` goes on for a million evictions:

    python -m tests.chaos.cache [--evictions COUNT] [--seed SEED]
"""

import argparse
import random
import secrets
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import weft
from tests.process.conftest import MIB, Pool, content_of
from weft.cli.demo.cluster import OWN_SETTINGS, start_coordinator
from weft.cli.demo.crew import Crew
from weft.model.errors import WeftError

LEND_MIB = 16
KEY_COUNT = 8_000
SIZES = (0, 1, 100, 4_095, 4_096, 4_096, 4_097, 9_000, 9_000, 20_000, 20_000)
"""Every hundredth block is larger."""
CONTENT = memoryview(content_of(2 * MIB))
DEADLINE_S = 1_800.0


def block_of(key: int) -> memoryview:
    """The only bytes that a key may ever give. Each begins at another offset, so no two have a page in common."""
    size_bytes = SIZES[key % len(SIZES)] if key % 100 else 3 * key * 37
    return CONTENT[key * 97 :][:size_bytes]


def use(cache: weft.Cache, chance: random.Random, ending: threading.Event) -> Counter[str]:
    """Use the cache until the run ends. Counts hits, wrong blocks and the longest call."""
    seen = Counter[str]()
    while not ending.is_set():
        keys = chance.sample(range(KEY_COUNT), chance.choice((1, 5, 70, 150)))
        names, blocks = [f"block {key}" for key in keys], [block_of(key) for key in keys]
        buffers, action, began_s = [bytearray(len(block)) for block in blocks], chance.random(), time.monotonic()
        if action < 0.6:
            cache.put(names, blocks)
        elif action < 0.63:
            cache.drop(names)
        else:
            for is_hit, buffer, block in zip(cache.get(names, buffers), buffers, blocks, strict=True):
                seen.update(hits=is_hit, wrong=is_hit and buffer != block)
        seen["longest_ms"] = max(seen["longest_ms"], round((time.monotonic() - began_s) * 1_000))
    return seen


def disturb(pool: Pool, cache: weft.Cache, kind: str, name: str) -> None:
    child = pool.nodes[name].child
    if kind == "stop":
        child.process.send_signal(signal.SIGSTOP)
        time.sleep(0.3)
        child.process.send_signal(signal.SIGCONT)
    elif kind == "kill":
        child.kill()
        pool.lend(name, LEND_MIB, port=pool.nodes[name].port)
    elif kind == "region":
        with suppress(WeftError):
            pool.cluster.region(f"taken-{secrets.token_hex(4)}", size=2 * LEND_MIB * MIB).wait_ready().delete()
    else:
        pool.cluster.cache(cache.name, size=(20 if name == "a" else 64) * MIB).close()


def run(eviction_count: int, seed: int, pause_s: float) -> Counter[str]:
    """Go on until every disturbance has happened, and lenders have evicted this many blocks."""
    chance, secret, ending = random.Random(seed), secrets.token_hex(32), threading.Event()
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        with weft.connect(url, secret=secret) as cluster, ThreadPoolExecutor(3) as threads:
            pool = Pool(crew, url, secret, cluster)
            for name in "abc":
                pool.lend(name, LEND_MIB)
            cache, seen, before = cluster.cache("run"), Counter[str](), Counter[str]()
            users = [threads.submit(use, cache, random.Random(chance.random()), ending) for _ in range(3)]
            kinds, ends_s = chance.sample(["stop", "kill", "region", "resize"], 4), time.monotonic() + DEADLINE_S
            try:
                while (seen["disturbances"] < len(kinds) or seen["evictions"] < eviction_count) and (
                    time.monotonic() < ends_s and not any(user.done() for user in users)
                ):
                    time.sleep(pause_s)
                    for name, counts in cache.stats().lenders.items():
                        seen["evictions"] += max(0, counts.evictions - before[name])
                        before[name] = counts.evictions
                    kind, name = kinds[seen["disturbances"] % len(kinds)], chance.choice("abc")
                    disturb(pool, cache, kind, name)
                    seen["disturbances"] += 1
                    before[name] *= kind != "kill"
            finally:
                ending.set()
            results = [user.result() for user in users]
    seen.update(hits=sum(one["hits"] for one in results), wrong=sum(one["wrong"] for one in results))
    seen["longest_ms"] = max(one["longest_ms"] for one in results)
    return seen


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--evictions", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000))
    options = parser.parse_args()
    result = run(options.evictions, options.seed, pause_s=2.0)
    print(f"seed {options.seed}: {dict(result)}")
    raise SystemExit(result["wrong"] > 0 or result["evictions"] < options.evictions)
