"""What one page costs in each way in which it can refault: `python -m benches.far.page_costs`.

A region has half of its memory here, and its pages compress about four times. The time includes making room for the
page. CPU time is that of the program, its pager and the lenders together.
"""

import os
import time

import numpy as np

import weft
from benches.far.cpu_time import lender_processes
from benches.far.jobs import Words
from benches.far.suite import PEAK_MIB
from harness.clusters import lenders
from harness.processes import cpu_s_of

SIZE_BYTES = 64 << 20
PAGE_WORDS = 512
PAGES = SIZE_BYTES // 8 // PAGE_WORDS
TOUCHES = 60_000
WAYS = {
    "at random, changed": ("exclusive", False, True),
    "at random, read-only": ("read", False, True),
    "the same, inline_faults": ("read", True, True),
    "in order, changed": ("exclusive", False, False),
}
"""The mode, whether faults are served inline, and whether pages are touched at random."""


def main() -> None:
    """Print a line for each way."""
    print(f"{'µs for a page (of CPU time)':<30}{'from a lender':>18}{'from the tier':>18}")
    with lenders(PEAK_MIB) as environment:
        os.environ.update(environment)
        with weft.connect() as cluster:
            regions = {mode: _filled(cluster, mode) for mode in ("exclusive", "read")}
            regions["read"].seal()
            for way, (mode, inline, at_random) in WAYS.items():
                line = f"{way:<30}"
                for setting in ("off", "always"):
                    os.environ["WEFT_COMPRESSED_TIER"] = setting
                    memory = regions[mode].attach(mode, local=SIZE_BYTES // 2, inline_faults=inline)
                    line += f"{_measure(memory, changes=mode != 'read', at_random=at_random):>18}"
                    memory.detach(flush=False)
                print(line, flush=True)


def _filled(cluster: weft.Cluster, name: str) -> weft.Region:
    """A region whose every eighth word is random."""
    region = cluster.region(name, size=SIZE_BYTES)
    with region.attach("exclusive") as memory:
        memory.numpy(np.int64)[::8] = np.random.default_rng(1).integers(0, 1 << 32, SIZE_BYTES // 64)
    return region


def _measure(memory: weft.Attachment, *, changes: bool, at_random: bool) -> str:
    words: Words = memory.numpy(np.int64)
    pages = np.random.default_rng(2).integers(0, PAGES, TOUCHES) if at_random else np.arange(2 * TOUCHES) % PAGES

    def touch(pages: Words) -> None:
        if changes:
            words[pages * PAGE_WORDS] = len(pages)
        else:
            words[pages * PAGE_WORDS].sum()

    def counts() -> tuple[float, float, int]:
        cpu_s = time.process_time() + sum(map(cpu_s_of, lender_processes()))
        return time.perf_counter(), cpu_s, memory.stats().evicted_pages

    touch(np.arange(PAGES))
    before = counts()
    touch(pages)
    took_s, cpu_s, moved = (now - then for now, then in zip(counts(), before, strict=True))
    return f"{took_s / moved * 1e6:.1f} ({cpu_s / moved * 1e6:.1f})"


if __name__ == "__main__":
    main()
