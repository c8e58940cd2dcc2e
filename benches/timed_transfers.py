"""Times the transfers of one peer. `benches.move` and `benches.endpoint` differ in who owns the other memory."""

import json
import time

import numpy as np

from benches.rounds import Row
from weft import Advert, Peer
from weft.model.constants import KIB, MIB

WALK_BYTES = 64 * MIB
COUNTS = {4 * KIB: 8_000, 64 * KIB: 3_000, MIB: 300, 64 * MIB: 9}
"""How often each size is moved."""


def row_of(operation: str, size_bytes: int, bound: str = "") -> dict[str, Row]:
    """The row of transfers of one size, under the key of its figure: the time of small ones, the rate of others."""
    name = f"{operation} " + (f"{size_bytes // KIB} KiB" if size_bytes < MIB else f"{size_bytes // MIB} MiB")
    return {"p50_us": Row(name, "µs", bound)} if size_bytes == 4 * KIB else {"gb_per_s": Row(name, "GB/s", bound)}


def content() -> np.ndarray:
    """What the other memory holds."""
    return np.random.default_rng(1).integers(0, 256, WALK_BYTES, dtype=np.uint8)


def time_transfers(
    peer: Peer, advert: Advert, operation: str, size_bytes: int, count: int, *, ranges: int = 1, hot: bool = False
) -> None:
    """Prints the figures as JSON. Transfers use successive parts of the memory, or with `hot` its first bytes.

    Several `ranges` have gaps between them, and are read in one call.
    """
    local = np.ones(WALK_BYTES, dtype=np.uint8) if operation == "read" else content()
    memory, move, took = memoryview(local), getattr(peer, f"{operation}_now"), []
    warm = count // 10 + 1
    for index in range(count + warm):
        offset = 0 if hot else index * size_bytes * ranges % WALK_BYTES
        part = memory[offset : offset + size_bytes * ranges]
        if ranges == 1:
            started = time.perf_counter_ns()
            move(advert, part, offset=offset)
        else:
            starts = range(0, len(part), size_bytes)
            scattered = [(advert, (offset + 2 * at) % WALK_BYTES, part[at : at + size_bytes]) for at in starts]
            started = time.perf_counter_ns()
            peer.readv_now(scattered)
        took.append(time.perf_counter_ns() - started)
    if operation == "read" and ranges == 1 and size_bytes * count >= WALK_BYTES and not hot:
        assert np.array_equal(local, content()), "what was read is not what the owner has"
    took = sorted(took[warm:])
    p50, p99 = took[len(took) // 2], took[len(took) * 99 // 100]
    print(json.dumps({"p50_us": p50 / 1e3, "p99_us": p99 / 1e3, "gb_per_s": size_bytes * ranges / p50}))
