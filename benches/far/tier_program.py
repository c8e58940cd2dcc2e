"""One access pattern on a region: `python -m benches.far.tier_program MIB PATTERN` prints JSON.

Only the pattern is timed, after the region was filled, attached and read once.
"""

import json
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

import numpy as np

import weft
from benches.far.jobs import Words

PAGE_WORDS = 512
TOUCHES_PER_PAGE = 4
"""Of the random patterns."""
SCANS = 8


def _scan(pages: Words, changes: bool) -> None:
    for _ in range(SCANS):
        _touch(pages, np.arange(len(pages)), changes)


def _uniform(pages: Words, changes: bool) -> None:
    _touch(pages, np.random.default_rng(2).integers(0, len(pages), TOUCHES_PER_PAGE * len(pages)), changes)


def _hot_set(pages: Words, changes: bool) -> None:
    """Of 20 touches, 19 go to every 16th page."""
    numbers = np.random.default_rng(2)
    touched = numbers.integers(0, len(pages), 8 * TOUCHES_PER_PAGE * len(pages))
    _touch(pages, np.where(numbers.random(len(touched)) < 0.95, touched // 16 * 16, touched), changes)


def _phases(pages: Words, changes: bool) -> None:
    """Random access to the half that compresses, then to random bytes that take three quarters of the budget."""
    _uniform(pages[len(pages) // 2 :], changes)
    for _ in range(4):
        _uniform(pages[: len(pages) * 3 // 16], changes)


def _touch(pages: Words, order: Words, changes: bool) -> None:
    if changes:
        pages[order, 0] = time.monotonic_ns()
    else:
        pages[order, 0].sum()


@dataclass(frozen=True)
class Pattern:
    """The first `random_share` of the pages has random bytes. The others compress about four times."""

    run: Callable[[Words, bool], None]
    mode: Literal["read", "exclusive", "private"]
    local_share: float = 0.25
    random_share: float = 0


PATTERNS = {
    "scan, read": Pattern(_scan, "read"),
    "scan, exclusive": Pattern(_scan, "exclusive", local_share=0.5),
    "scan, private": Pattern(_scan, "private"),
    "scan, private, noise": Pattern(_scan, "private", random_share=1),
    "uniform, read": Pattern(_uniform, "read"),
    "uniform, exclusive": Pattern(_uniform, "exclusive", local_share=0.5),
    "uniform, private": Pattern(_uniform, "private"),
    "uniform, read, noise": Pattern(_uniform, "read", local_share=0.5, random_share=1),
    "uniform, private, noise": Pattern(_uniform, "private", local_share=0.5, random_share=1),
    "hot set, exclusive": Pattern(_hot_set, "exclusive", local_share=0.125, random_share=0.5),
    "phases, read": Pattern(_phases, "read", random_share=0.5),
}


def main() -> None:
    size_bytes, pattern = int(sys.argv[1]) << 20, PATTERNS[sys.argv[2]]
    with weft.connect() as cluster:
        region = cluster.region("tier", size=size_bytes)
        with region.attach("exclusive") as memory:
            _fill(memory.numpy(np.int64).reshape(-1, PAGE_WORDS), pattern.random_share)
        if pattern.mode != "exclusive":
            region.seal()
        memory = region.attach(pattern.mode, local=int(size_bytes * pattern.local_share))
        seconds = _measure(memory.numpy(np.int64).reshape(-1, PAGE_WORDS), pattern)
        memory.detach(flush=False)
        region.delete()
    print(json.dumps({"seconds": seconds}))


def _fill(pages: Words, random_share: float) -> None:
    numbers, random_pages = np.random.default_rng(1), int(len(pages) * random_share)
    pages[:random_pages] = numbers.integers(-(1 << 62), 1 << 62, pages[:random_pages].shape)
    pages[random_pages:, ::6] = numbers.integers(0, 1 << 62, pages[random_pages:, ::6].shape)


def _measure(pages: Words, pattern: Pattern) -> float:
    pages[:, 0].sum()
    began = time.perf_counter()
    pattern.run(pages, pattern.mode != "read")
    return time.perf_counter() - began


if __name__ == "__main__":
    main()
