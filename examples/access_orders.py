"""Count remote page faults for four access patterns, with 25% of an array local.

    weft up  &&  python examples/access_orders.py

On a single machine, set WEFT_TRANSPORT=tcp. Otherwise a read-only region is mapped as shared memory and never faults.
"""

import numpy as np

import weft

ROWS, COLUMNS, BLOCK = 8192, 512, 64  # A row is one 4 KiB page; a block is 256 KiB.
rng = np.random.default_rng(7)


def read(region: weft.Region, rows: np.ndarray, touch_order: bytes | None = None) -> tuple[int, bytes]:
    """Read the rows in order. Return the fault count and the recorded access order."""
    with region.attach("read", local="8MiB", touch_order=touch_order) as memory:
        table = memory.numpy("u8", shape=(ROWS, COLUMNS))
        assert all(table[row, 0] == row for row in rows)
        del table
        return memory.stats().remote_faults, memory.touch_order()


with weft.connect() as cluster:
    region = cluster.region("readings", size=ROWS * COLUMNS * 8)
    with region.attach("exclusive") as memory:
        memory.numpy("u8", shape=(ROWS, COLUMNS))[:] = np.arange(ROWS, dtype="u8")[:, None]
    region.seal()

    at_random = rng.permutation(ROWS)
    faults, order = read(region, at_random)
    print(f"random: {faults} faults")

    # If order does not matter, sort the indices to get readahead.
    faults, _ = read(region, np.sort(at_random))
    print(f"sorted: {faults} faults")

    # If you need randomness, as in training, shuffle blocks and then the rows within each.
    blocks = rng.permutation(ROWS // BLOCK)
    faults, _ = read(region, np.concatenate([block * BLOCK + rng.permutation(BLOCK) for block in blocks]))
    print(f"block shuffle: {faults} faults")

    # If the same order repeats, pass the recorded order so that Weft can prefetch.
    faults, _ = read(region, at_random, order)
    print(f"random, with a recorded order: {faults} faults")
    region.delete()
