"""Times Weft's one-sided transfers: `python -m benches.move read|write BYTES COUNT [RANGES]` prints JSON."""

import sys

from benches.lender import lender
from benches.timed_transfers import WALK_BYTES, content, time_transfers


def main() -> None:
    operation, size_bytes, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    ranges = int(sys.argv[4]) if len(sys.argv) > 4 else 1
    with lender(WALK_BYTES) as (peer, extent):
        peer.write_now(extent, content())
        time_transfers(peer, extent, operation, size_bytes, count, ranges=ranges)


if __name__ == "__main__":
    main()
