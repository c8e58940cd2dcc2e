"""How long the restart of a lender stalls a borrower, compared with the time to copy its memory once.

python -m benches.restart [SIZE]
"""

import statistics
import sys
import time

import numpy

import weft
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.sizes import format_size, parse_size

_SECRET = "a secret for the benchmark"
_RESTARTS = 5
_ROW = 1 << 17
"""Numbers in a mebibyte."""


def main(size_bytes: int) -> None:
    """Restart a full lender while a program reads and writes random rows."""
    with Crew({"WEFT_SECRET": _SECRET, "WEFT_TRANSPORT": "tcp"}, without=OWN_SETTINGS) as crew:
        url, rng, stalls_s = start_coordinator(crew), numpy.random.default_rng(0), []
        node = start_node(crew, "a", url, size_bytes).child
        command = [str(argument) for argument in node.process.args]  # type: ignore[union-attr]
        with weft.connect(url, secret=_SECRET) as cluster:
            array = cluster.array("x", ((size_bytes >> 20) - 1, _ROW), "i8")
            for row in range(len(array)):
                array[row] = row
            for _ in range(_RESTARTS):
                old, node = node, crew.start("a", *command[command.index("-m") :], "--replace")
                longest_s, ends_s = 0.0, time.monotonic() + 2
                while (began_s := time.monotonic()) < ends_s:
                    row = int(rng.integers(len(array)))
                    array[row, :512] = array[row, -512:]
                    longest_s = max(longest_s, time.monotonic() - began_s)
                    assert node.process.poll() is None, node.lines
                    ends_s = time.monotonic() + 2 if old.process.poll() is None else ends_s
                stalls_s.append(longest_s)
            began_s = time.monotonic()
            assert all((array[row] == row).all() for row in range(len(array)))
            copy_s = time.monotonic() - began_s
    print(
        f"restarting a lender of {format_size(size_bytes)} stalls for {statistics.median(stalls_s):.3f} s "
        f"(at most {max(stalls_s):.3f} s); reading and checking its memory takes {copy_s:.1f} s"
    )


if __name__ == "__main__":
    main(parse_size(sys.argv[1] if sys.argv[1:] else "8GiB"))
