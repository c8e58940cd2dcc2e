"""The demo's sorting process: sorts the content of a region in another one, with less local memory than that takes.

Run as `python -m weft.cli.demo.sorter SOURCE TARGET LOCAL_BYTES`. Prints one JSON object per line: a `Step` when a step
ends, and every half second while one runs.
"""

import sys
import threading
import time
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec import Struct

from weft.client.cluster import connect
from weft.model.attachment import LOCAL_BYTES_MIN

if TYPE_CHECKING:
    import numpy

_REPORT_EVERY_S = 0.5
# Values handled in one numpy call; its results are in ordinary memory.
_PIECE = 1 << 17


class Step(Struct, frozen=True, kw_only=True):
    """Where the sorter is, and how much memory it has of its own."""

    name: str
    own_bytes: int
    duration_s: float
    done: bool


class _Reporter:
    """Prints the current step, and the process's memory, while a step runs."""

    def __init__(self) -> None:
        self._name = ""
        self._started_s = time.monotonic()
        self._over = threading.Event()
        # Python, numpy and Weft take this much without any data.
        self._before_bytes = _own_bytes()
        self._thread = threading.Thread(target=self._report, daemon=True)
        self._thread.start()

    def begin(self, name: str) -> None:
        """End the current step and begin another."""
        self.end()
        self._name, self._started_s = name, time.monotonic()

    def end(self) -> None:
        """End the current step."""
        if self._name:
            self._say(done=True)
            self._name = ""

    def _report(self) -> None:
        while not self._over.wait(_REPORT_EVERY_S):
            if self._name:
                self._say(done=False)

    def _say(self, *, done: bool) -> None:
        own_bytes = max(0, _own_bytes() - self._before_bytes)
        step = Step(name=self._name, own_bytes=own_bytes, duration_s=time.monotonic() - self._started_s, done=done)
        sys.stdout.buffer.write(msgspec.json.encode(step) + b"\n")
        sys.stdout.buffer.flush()


def main() -> None:
    """Copy, sort and verify."""
    # Before the reporter measures what the process holds without data. Commands that import this file do without it.
    import_module("numpy")
    source, target, local_bytes = sys.argv[1], sys.argv[2], int(sys.argv[3])
    reporter = _Reporter()
    with connect() as cluster:
        region = cluster.region(target)
        with region.attach("exclusive", local=local_bytes) as memory:
            values = memory.numpy("u8")
            reporter.begin("fill")
            with cluster.region(source).attach("read", local=LOCAL_BYTES_MIN) as files:
                original = files.numpy("u8")
                for start in range(0, len(values), _PIECE):
                    values[start : start + _PIECE] = original[start : start + _PIECE]
                total = _sum(original)
                del original
            reporter.begin("sort")
            values.sort()
            reporter.begin("verify")
            for start in range(0, len(values), _PIECE):
                piece = values[start : start + _PIECE + 1]
                if (piece[:-1] > piece[1:]).any():
                    sys.exit("the values are not sorted; please report this")
            if _sum(values) != total:
                sys.exit("the sorted values do not match the input; please report this")
            reporter.end()
            del values, piece


def _sum(values: "numpy.typing.NDArray[numpy.uint64]") -> int:
    """The sum, in 64 bits."""
    return int(values.sum())


def _own_bytes() -> int:
    """The process's memory, without mapped files. Without userfaultfd, a region's pages count as shared memory."""
    status = Path("/proc/self/status").read_bytes()
    fields = (b"\nRssAnon:", b"\nRssShmem:")
    return sum(int(status.partition(field)[2].split()[0]) << 10 for field in fields if field in status)


if __name__ == "__main__":
    main()
