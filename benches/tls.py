"""The cost of checksums and of encryption: the same transfers between the same two programs, in turn with neither.

Both programs are Weft. The floor's column has the figures without either, and nothing is promised for the ratios.
"""

import sys
from functools import partial

from benches.rounds import Row, heading, in_turn, measured
from benches.timed_transfers import COUNTS, row_of

_NEITHER = {"WEFT_ENCRYPTION": "off", "WEFT_CHECKSUMS": "off"}
_MODES = {"checksums": {"WEFT_ENCRYPTION": "off"}, "encryption": {"WEFT_ENCRYPTION": "on"}}


def run() -> list[Row]:
    """Measures reads, then writes, in each mode."""
    rows: list[Row] = []
    for mode, settings in _MODES.items():
        heading(f"one-sided over TCP, from Python, loopback: unprotected (the floor here) and with {mode}")
        for operation in ("read", "write"):
            for size_bytes, count in COUNTS.items():
                command = [sys.executable, "-m", "benches.endpoint", operation, str(size_bytes), str(count), "tcp"]
                unprotected, protected = partial(measured, command, _NEITHER), partial(measured, command, settings)
                rows += in_turn(row_of(operation, size_bytes), unprotected, protected)
    return rows
