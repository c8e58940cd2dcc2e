"""Writes blocks of one column of an array until it is killed: `column_writer.py ARRAY COLUMN BLOCK_ROWS LOG`.

The log has "BLOCK VALUE begun" before each assignment and "BLOCK VALUE done" after it. Before a block is overwritten it
is checked, so that no later write hides a lost one.
"""

import random
import sys
from collections import defaultdict
from pathlib import Path

import numpy as np

import weft


def allowed_values(log: Path) -> defaultdict[int, list[int]]:
    """For each block, its last acknowledged value, and those of the assignments that were begun since."""
    allowed: defaultdict[int, list[int]] = defaultdict(lambda: [0])
    for block, value, step in map(str.split, log.read_text().splitlines()):
        allowed[int(block)] = [int(value)] if step == "done" else [*allowed[int(block)], int(value)]
    return allowed


def main(name: str, column: int, rows: int, log: Path) -> None:
    array, allowed = weft.connect().array(name), allowed_values(log)
    value = max((max(values) for values in allowed.values()), default=0)
    rng = random.Random(f"{column} {value}")
    with log.open("ab", buffering=0) as file:
        while True:
            block, value = rng.randrange(len(array) // rows), value + 1
            index = slice(block * rows, (block + 1) * rows), column
            found = array[index]
            assert np.isin(found, allowed[block]).all(), f"block {block} has {set(found)}, not {allowed[block]}"
            file.write(f"{block} {value} begun\n".encode())
            array[index] = value
            file.write(f"{block} {value} done\n".encode())
            allowed[block] = [value]


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4]))
