"""The quick programs of the sweep, on inputs that were written beforehand: `python -m tests.kernels.short_sweep`.

The status is 1 unless each program was paged and gave its native result.
"""

import shutil
import sys
from functools import partial
from pathlib import Path

from tests.suites.sweep.__main__ import prepare, sweep

INPUTS = Path(".build/sweep-inputs").absolute()
PROGRAMS = (
    *("uniq", "tac", "cut", "join", "tr", "base64", "sha256sum", "split", "dd", "cp", "grep", "diff", "patch", "find"),
    *("sqlite3", "openssl", "git", "gzip", "bzip2", "strings", "readelf", "as", "mawk"),
    # With threads.
    *("sort", "zstd"),
    # These fork.
    *("bash", "dash", "perl", "python3", "make", "xargs", "tar", "timeout"),
)
_DERIVED = [
    "sort words > sorted; diff words changed > patch.diff || true; mkdir tree; split -l 200 words tree/",
    "cc -S sum.c",
]
"""Only what these programs read. The other inputs of the sweep need many more packages."""


def write_inputs() -> None:
    """Write the inputs on this machine. An emulated CPU would need minutes for it."""
    shutil.rmtree(INPUTS, ignore_errors=True)
    INPUTS.mkdir(parents=True)
    prepare(INPUTS, _DERIVED)


def main() -> int:
    counts = sweep(PROGRAMS, partial(shutil.copytree, INPUTS, dirs_exist_ok=True))
    return int(counts != {"equal": len(PROGRAMS)})


if __name__ == "__main__":
    sys.exit(main())
