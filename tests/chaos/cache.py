"""The workload `cache`: every read gives the right bytes or a miss, within its deadline.

Threads put, get and drop blocks of many sizes, more than fit. Meanwhile lenders are stopped, killed and started again,
regions take their memory, and the cache changes its size.
"""

import random
import secrets
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import weft
from harness.clusters import Cluster
from tests.chaos.workload import Workload
from tests.process.conftest import MIB, content_of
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


def use(cache: weft.Cache, rng: random.Random, ending: threading.Event) -> Counter[str]:
    """Use the cache until the run ends. Counts hits, wrong blocks and the longest call."""
    seen = Counter[str]()
    while not ending.is_set():
        keys = rng.sample(range(KEY_COUNT), rng.choice((1, 5, 70, 150)))
        names, blocks = [f"block {key}" for key in keys], [block_of(key) for key in keys]
        buffers, action, began_s = [bytearray(len(block)) for block in blocks], rng.random(), time.monotonic()
        if action < 0.6:
            cache.put(names, blocks)
        elif action < 0.63:
            cache.drop(names)
        else:
            for is_hit, buffer, block in zip(cache.get(names, buffers, immutable=True), buffers, blocks, strict=True):
                seen.update(hits=is_hit, wrong=is_hit and buffer != block)
        seen["longest_ms"] = max(seen["longest_ms"], round((time.monotonic() - began_s) * 1_000))
    return seen


class CacheUsers(Workload):
    FAULTS = ("stop-lender", "kill-lender", "take-memory", "resize-cache")

    def start(self) -> None:
        self.cluster = self.stack.enter_context(Cluster({}, 3, LEND_MIB))
        self.client = self.stack.enter_context(weft.connect(self.cluster.url, secret=self.cluster.secret))
        self.cache, self.evicted_before, self.ending = self.client.cache("run"), Counter[str](), threading.Event()
        threads = self.stack.enter_context(ThreadPoolExecutor(3))
        self.stack.callback(self.ending.set)
        self.users = [threads.submit(use, self.cache, random.Random(self.rng.random()), self.ending) for _ in range(3)]

    def is_done(self, elapsed_s: float) -> bool:
        has_failed = elapsed_s > DEADLINE_S or any(user.done() for user in self.users)
        return has_failed or self.counts["evictions"] >= self.sizes.evictions

    def inflict(self, fault: str) -> None:
        time.sleep(self.sizes.pause_s)
        for name, counts in self.cache.stats().lenders.items():
            self.counts["evictions"] += max(0, counts.evictions - self.evicted_before[name])
            self.evicted_before[name] = counts.evictions
        lender = self.rng.choice(list(self.cluster.nodes.values()))
        if fault == "stop-lender":
            lender.child.process.send_signal(signal.SIGSTOP)
            time.sleep(0.3)
            lender.child.process.send_signal(signal.SIGCONT)
        elif fault == "kill-lender":
            lender.child.kill()
            self.cluster.lend(lender.name)
            self.evicted_before[lender.name] = 0
        elif fault == "take-memory":
            with suppress(WeftError):
                self.client.region(f"taken-{secrets.token_hex(4)}", size=2 * LEND_MIB * MIB).wait_ready().delete()
        else:
            self.client.cache(self.cache.name, size=self.rng.choice((20, 64, 64)) * MIB).close()

    def check(self) -> None:
        self.ending.set()
        seen = [user.result(DEADLINE_S) for user in self.users]
        hits, wrong = (sum(one[name] for one in seen) for name in ("hits", "wrong"))
        assert wrong == 0, f"{wrong:,} of {hits:,} hits had wrong bytes"
        assert hits > 0, "no read was a hit: this proves nothing"
        assert self.counts["evictions"] >= self.sizes.evictions, "the lenders did not evict enough blocks in time"
        self.say(f"{hits:,} hits, none wrong; longest call {max(one['longest_ms'] for one in seen):,} ms")
