"""Checks every replica against the writers' logs, then seals: `check_columns.py ARRAY BLOCK_ROWS LOG...`."""

import sys
from pathlib import Path

import numpy as np
from column_writer import allowed_values
from one_replica import read_avoiding

import weft
from weft.client.regions.region_layout import lenders_of

if __name__ == "__main__":
    array, rows = weft.connect().array(sys.argv[1]), int(sys.argv[2])
    lenders = lenders_of(array.region.layout)
    for lender in lenders:
        content = read_avoiding(array, lender)
        for column, log in enumerate(sys.argv[3:]):
            allowed = allowed_values(Path(log))
            for block, found in enumerate(content[:, column].reshape(-1, rows)):
                assert np.isin(found, allowed[block]).all(), (
                    f"without {lender}, block {block} of column {column} has {set(found)}: {allowed[block]}"
                )
    sealed = array.seal()[...]
    assert all(np.array_equal(read_avoiding(array, lender), sealed) for lender in lenders), "the replicas differ"
    print("right")
