"""`python -m tests.fuzz UNIT --seconds 300` of CPU time, or `--rounds 200` for a run that its seed determines."""

import argparse
import logging
import os
import resource
import socket
import sys
import tempfile
import time
import warnings
from functools import partial
from importlib import import_module
from pathlib import Path

from tests.fuzz.running import fuzz
from tests.fuzz.units import MODULES, UNITS, entries_of_module, entries_of_unit, modules_of

_GROWTH_BYTES_MAX = 512 << 20


def main() -> int:
    arguments = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    what = arguments.add_mutually_exclusive_group(required=True)
    what.add_argument("unit", nargs="?", choices=UNITS, metavar="UNIT", help="one that --list prints")
    what.add_argument("--module", choices=MODULES, help="all entries of a module instead, as the short form does")
    what.add_argument("--list", action="store_true", help="print the units")
    arguments.add_argument("--seconds", type=float, default=0, help="of CPU time, without that for setting up")
    arguments.add_argument("--rounds", type=int, default=0, help="inputs for each entry")
    arguments.add_argument("--seed", type=int, default=0)
    given = arguments.parse_args()
    if given.list:
        print(*UNITS, sep="\n")
        return 0
    if given.seconds <= 0 and given.rounds <= 0:
        arguments.error("pass --seconds or --rounds")
    # The limit on memory is for what the parsers add to their libraries.
    for module in [given.module] if given.module else modules_of([given.unit]):
        import_module(f"tests.fuzz.{module}")
    with tempfile.TemporaryDirectory() as folder:
        _confine(folder)
        entries = entries_of_module(given.module) if given.module else entries_of_unit(given.unit)
        began_s = time.process_time()
        findings = fuzz(
            entries, given.seed, lambda rounds: rounds < given.rounds or time.process_time() - began_s < given.seconds
        )
        spent_s = time.process_time() - began_s
    counts = ", ".join(f"{count:,} {outcome}" for outcome, count in sorted(findings.counts.items()))
    print(f"{given.unit or given.module}: {len(entries)} entries, seed {given.seed}, {spent_s:.0f} s of CPU: {counts}")
    for failure, content in findings.failures.items():
        print(f"{failure}\n  {len(content):,} bytes: {content[:200]!r} {content[200:][-60:]!r}")
    return bool(findings.failures)


def _confine(folder: str) -> None:
    """A parser gets a MemoryError instead of this machine's memory, and reaches no other machine."""
    os.chdir(folder)
    os.environ["WEFT_DATA_DIR"] = folder
    # Polars prints each panic, also one that Weft converts.
    os.environ["RUST_BACKTRACE"] = "0"
    warnings.simplefilter("ignore")
    logging.disable()
    data_bytes = int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_DATA, (data_bytes + _GROWTH_BYTES_MAX,) * 2)
    socket.getaddrinfo = partial(socket.getaddrinfo, flags=socket.AI_NUMERICHOST)
    sys.addaudithook(_refuse_connections)


def _refuse_connections(event: str, _: object) -> None:
    if event == "socket.connect":
        raise ConnectionRefusedError("the fuzzer has no network")


if __name__ == "__main__":
    sys.exit(main())
