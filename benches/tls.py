"""The cost of TLS: the same transfers between the same two programs, alternately with plain TCP and with TLS.

Both programs are Weft. The floor's column has the figures of plain TCP, and nothing is promised for the ratio.
"""

import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from benches.rounds import Row, heading, in_turn, measured
from benches.timed_transfers import COUNTS, row_of
from weft.dataplane import issue_certificate, make_authority

_HOUR_S = 3_600


def run() -> list[Row]:
    """Measures reads, then writes."""
    heading("one-sided over TCP, from Python, loopback: plain (the floor here) and under TLS")
    rows: list[Row] = []
    with tempfile.TemporaryDirectory(prefix="weft-bench-") as folder:
        certificates = _certificates(Path(folder))
        for operation in ("read", "write"):
            for size_bytes, count in COUNTS.items():
                command = [sys.executable, "-m", "benches.endpoint", operation, str(size_bytes), str(count), "tcp"]
                plain, under_tls = partial(measured, command), partial(measured, command, certificates)
                rows += in_turn(row_of(operation, size_bytes), plain, under_tls)
    return rows


def _certificates(folder: Path) -> dict[str, str]:
    now_s = int(time.time())
    authority, authority_key = make_authority(now_s=now_s, lasts_s=_HOUR_S)
    certificate, key = issue_certificate(authority_key, ("bench",), now_s=now_s, lasts_s=_HOUR_S)
    parts = {"WEFT_TLS_CA": authority, "WEFT_TLS_CERT": certificate, "WEFT_TLS_KEY": key}
    settings = {variable: str(folder / variable) for variable in parts}
    for variable, text in parts.items():
        path = Path(settings[variable])
        path.touch(mode=0o600)
        path.write_text(text)
    return settings
