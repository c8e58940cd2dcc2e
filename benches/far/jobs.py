"""The jobs: each fills a buffer with bytes that are the same in every run, then works on them in place.

A job gets one writable buffer and does not know what memory it is. What it allocates besides is small: less than
`SCRATCH_BYTES`.
"""

import hashlib
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Words = NDArray[np.int64]
PAGE_BYTES = 4096
SCRATCH_BYTES = 4 << 20
_CHUNK_WORDS = 1 << 15
_GROUPS = 1 << 12
_WALKS = 4
_READS_PER_MIB = 128
_HOT_SETS = 8
"""How often the hot set moves in one run."""
_HOT_READS = 0.95


@dataclass(frozen=True)
class Job:
    """A job's two steps. Only `work` is timed; it returns a checksum of what it read."""

    fill: Callable[[Words], None]
    work: Callable[[Words], int]


def checksum(words: Words) -> int:
    """A checksum of the whole buffer, for after the job."""
    view, total = words.data.cast("B"), 0
    for start in range(0, len(view), 1 << 20):
        total = zlib.crc32(view[start : start + (1 << 20)], total)
    return total


def _fill_at_random(words: Words) -> None:
    numbers = np.random.default_rng(1)
    for start in range(0, len(words), _CHUNK_WORDS):
        chunk = words[start : start + _CHUNK_WORDS]
        chunk[:] = numbers.integers(-(1 << 62), 1 << 62, len(chunk))


def _sort(words: Words) -> int:
    words.sort()
    return int(words[0])


def _columns(words: Words) -> tuple[Words, Words, Any]:
    """The table of the group-by: keys, values, and space for the result, each a third of the buffer."""
    rows = len(words) // 3
    return words[:rows], words[rows : 2 * rows], words[2 * rows : 3 * rows].view(np.float64)


def _fill_table(words: Words) -> None:
    _fill_at_random(words)
    keys, values, _ = _columns(words)
    for start in range(0, len(keys), _CHUNK_WORDS):
        part = slice(start, start + _CHUNK_WORDS)
        keys[part] %= _GROUPS
        values[part] %= 1000


def _group(words: Words) -> int:
    """Writes beside each row the mean of its group, as `groupby(key).value.transform("mean")` does."""
    keys, values, means = _columns(words)
    sums, counts = np.zeros(_GROUPS), np.zeros(_GROUPS, np.int64)
    parts = [slice(start, start + _CHUNK_WORDS) for start in range(0, len(keys), _CHUNK_WORDS)]
    for part in parts:
        sums += np.bincount(keys[part], weights=values[part], minlength=_GROUPS)
        counts += np.bincount(keys[part], minlength=_GROUPS)
    mean_of = sums / np.maximum(counts, 1)
    for part in parts:
        means[part] = mean_of[keys[part]]
    return int(counts.max())


def _walk(words: Words) -> int:
    return sum(int(words.sum()) & 0xFFFF_FFFF for _ in range(_WALKS))


def _digest(words: Words, pages: Words) -> int:
    """Reads one page after the other and digests it, as a store does that verifies what it serves."""
    view, digest = words.data.cast("B"), hashlib.sha256()
    for page in pages.tolist():
        digest.update(view[page * PAGE_BYTES : (page + 1) * PAGE_BYTES])
    return int.from_bytes(digest.digest()[:4], "little")


def _read_at_random(words: Words) -> int:
    pages = words.nbytes // PAGE_BYTES
    return _digest(words, np.random.default_rng(2).integers(0, pages, _reads(words)))


def _read_hot_set(words: Words) -> int:
    """Reads a fifth of the pages most of the time; which fifth changes eight times."""
    pages, rng = words.nbytes // PAGE_BYTES, np.random.default_rng(3)
    hot, count, total = pages // 5, 4 * _reads(words) // _HOT_SETS, 0
    for turn in range(_HOT_SETS):
        first = turn * (pages - hot) // (_HOT_SETS - 1)
        is_hot = rng.random(count) < _HOT_READS
        total += _digest(
            words, np.where(is_hot, rng.integers(first, first + hot, count), rng.integers(0, pages, count))
        )
    return total


def _reads(words: Words) -> int:
    return _READS_PER_MIB * max(1, words.nbytes >> 20)


JOBS = {
    "sort": Job(_fill_at_random, _sort),
    "group-by": Job(_fill_table, _group),
    "walk in order": Job(_fill_at_random, _walk),
    "random reads": Job(_fill_at_random, _read_at_random),
    "moving hot set": Job(_fill_at_random, _read_hot_set),
}
