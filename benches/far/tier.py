"""Compares the eviction of regions with another build's: `python -m benches.far.tier PYTHON_OF_THAT_BUILD`.

Both use this build's lenders, over loopback and, as root, at 1 Gbit/s.
"""

import os
import sys
from functools import partial

from benches.far.tier_program import PATTERNS
from benches.rounds import Row, Sample, heading, in_turn, measured
from harness import network
from harness.clusters import lenders
from harness.unavailable import if_available

MIB = int(os.environ.get("WEFT_BENCH_TIER_MIB", "128"))
_ON_SLOW_LINK = ("scan, read", "scan, exclusive", "scan, private", "uniform, private")


def main() -> None:
    other = sys.argv[1]
    heading(f"loopback ({MIB} MiB; floor: the other build)")
    with lenders(4 * MIB) as environment:
        for pattern in PATTERNS:
            _compare(pattern, other, environment)
    heading("1 Gbit/s")
    with if_available("the link"), network.link(0), lenders(4 * MIB, 1, network.LENDER) as environment:
        network.limit(1000)
        for pattern in _ON_SLOW_LINK:
            _compare(pattern, other, environment, network.BORROWER)


def _compare(pattern: str, other: str, environment: dict[str, str], machine: network.Machine | None = None) -> None:
    def run(python: str) -> Sample:
        command = [python, "-m", "benches.far.tier_program", str(MIB), pattern]
        return measured(machine.command(*command) if machine else command, environment)

    in_turn({"seconds": Row(pattern, "s", "≤ 1.10")}, partial(run, other), partial(run, sys.executable))


if __name__ == "__main__":
    main()
