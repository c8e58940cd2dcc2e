"""One job on the content of a file: `python -m benches.links.program JOB PATH MEMORY [...]` prints JSON.

JOB is `walk`, `sort`, `store` or `pages`. MEMORY is `region NAME`, or `disk GROUP` for a memory map of the file
in that control group. Half of the content may be in local memory, and a quarter while it is stored.
"""

import json
import os
import sys
import time
from pathlib import Path

import numpy as np

import weft
from benches.far.jobs import SCRATCH_BYTES, Words
from benches.far.region import Sample, measured_in
from harness.cgroups import confine

LOCAL = 0.5
_CHUNK_WORDS = 1 << 17
PAGES = 200


def main() -> None:
    job, path, memory, where = sys.argv[1:]
    file = Path(path)
    size_bytes = file.stat().st_size
    if job == "store":
        sample = _store(file.read_bytes(), where)
    elif memory == "region":
        sample = measured_in(where, size_bytes, LOCAL, lambda _, words: measure(job, words))
    else:
        confine(Path(where), int(size_bytes * LOCAL) + SCRATCH_BYTES)
        with file.open("rb") as opened:
            os.fsync(opened.fileno())
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        # A private map would keep what the sort changes in memory.
        sample = measure(job, np.memmap(file, np.int64, "r" if job == "walk" else "r+"))
    print(json.dumps(sample))


def _store(content: bytes, name: str) -> Sample:
    """Writes a region and flushes it."""
    with (
        weft.connect(os.environ["WEFT_COORDINATOR"]) as cluster,
        cluster.region(name, size=len(content)).attach("exclusive", local=len(content) // 4) as attachment,
    ):
        started = time.perf_counter()
        attachment.write(0, content)
        attachment.flush()
        return {"seconds": time.perf_counter() - started}


def measure(job: str, words: Words) -> Sample:
    if job == "pages":
        return _pages(words)
    started = time.perf_counter()
    if job == "sort":
        words.sort()
        result = int(words[0])
    else:
        result = sum(
            int(words[at : at + _CHUNK_WORDS].sum()) & 0xFFFF_FFFF for at in range(0, len(words), _CHUNK_WORDS)
        )
    return {"seconds": time.perf_counter() - started, "result": result}


def _pages(words: Words) -> Sample:
    """Reads one word in each of some pages, in random order."""
    order = np.random.default_rng(1).permutation(PAGES) * (len(words) // PAGES)
    started = time.perf_counter()
    result = sum(int(words[at]) & 0xFFFF_FFFF for at in order)
    return {"seconds": time.perf_counter() - started, "result": result}


if __name__ == "__main__":
    main()
