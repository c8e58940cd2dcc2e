"""Shared by the measuring programs of all products: their arguments, the timing, and their end.

A program gets operations such as "read:4096:4000:1": the kind, the size of a range in bytes, the number of calls, and
the ranges in each call. It prints a JSON object with the median time of a call in microseconds, for each operation. All
programs walk over 64 MiB on both sides, in pages that were touched before, and check the received content once. This
module imports nothing of Weft, because it runs in a separate environment.
"""

import ctypes
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any, NamedTuple, NoReturn

WALK_BYTES = 64 << 20
PROGRAM_SECONDS_MAX = 60
START_SECONDS_MAX = 10
# Some products spin on the CPUs that their own other half needs, and would take minutes instead of a second.
OPERATION_SECONDS_MAX = 4
CALLS_MIN = 7
PR_SET_PDEATHSIG = 1
FILLED = 0x5A


class Operation(NamedTuple):
    kind: str
    size_bytes: int
    count: int
    ranges: int

    @classmethod
    def parse(cls, text: str) -> "Operation":
        kind, *numbers = text.split(":")
        return cls(kind, *map(int, numbers))

    @property
    def name(self) -> str:
        return f"{self.kind}:{self.size_bytes}:{self.count}:{self.ranges}"

    def offsets(self, index: int) -> list[int]:
        """The offsets of the ranges in call `index`. Several ranges in one call have gaps between them."""
        start = index * self.size_bytes * self.ranges % WALK_BYTES
        step = 1 if self.ranges == 1 else 2
        return [(start + piece * step * self.size_bytes) % WALK_BYTES for piece in range(self.ranges)]


def operations() -> list[Operation]:
    signal.alarm(PROGRAM_SECONDS_MAX)
    return [Operation.parse(text) for text in sys.argv[1:]]


def measure(operation: Operation, call: Callable[[int], None]) -> float:
    """The median time of a call in microseconds, without the first tenth. Slow calls are repeated less often."""
    took: list[int] = []
    ends_at = time.perf_counter() + OPERATION_SECONDS_MAX
    for index in range(operation.count + operation.count // 10 + 1):
        started = time.perf_counter_ns()
        call(index)
        took.append(time.perf_counter_ns() - started)
        if len(took) > CALLS_MIN and time.perf_counter() > ends_at:
            break
    took = sorted(took[len(took) // 10 + 1 :])
    return took[len(took) // 2] / 1e3


def measure_all(
    wanted: list[Operation], calls: Callable[[Operation], Callable[[int], None]], memory: Any
) -> dict[str, float]:
    """Measures each operation by the call that `calls` returns. Reads must begin at the start of `memory`."""
    results = {}
    for operation in wanted:
        results[operation.name] = measure(operation, calls(operation))
        assert operation.kind != "read" or memory[0] == FILLED, "what was read is not what is there"
    return results


def finish(results: dict[str, float]) -> NoReturn:
    """Prints the results and ends at once, because some products take seconds to clean up at exit, or crash."""
    print(json.dumps(results), flush=True)
    os._exit(0)


def end_with_parent() -> None:
    """Makes this process end with its parent, and after `PROGRAM_SECONDS_MAX` at the latest."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.alarm(PROGRAM_SECONDS_MAX)


def beside(*arguments: str) -> subprocess.Popen[str]:
    """Starts the other end of the transfers: this same program with other arguments."""
    command = [sys.executable, *sys.orig_argv[1 : -len(sys.argv[1:]) or None], *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def daemon(command: list[str]) -> subprocess.Popen[bytes]:
    """Starts a server that ends with this process."""
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=end_with_parent)
