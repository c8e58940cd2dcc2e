"""`python -m tests.fuzz GROUP --seconds 300` of CPU time, or `--rounds 200` for a run that its seed determines."""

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

GROUPS = ("texts", "variables", "files", "loaders", "messages", "requests", "records", "tables")
"""Modules with a function `parsers`, which may write into the current directory."""
_GROWTH_BYTES_MAX = 512 << 20


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("group", choices=GROUPS)
    arguments.add_argument("--seconds", type=float, default=0)
    arguments.add_argument("--rounds", type=int, default=0)
    arguments.add_argument("--seed", type=int, default=0)
    given = arguments.parse_args()
    module = import_module(f"tests.fuzz.{given.group}")
    with tempfile.TemporaryDirectory() as folder:
        _confine(folder)
        parsers, ends_s = module.parsers(), time.process_time() + given.seconds
        findings = fuzz(parsers, given.seed, lambda rounds: rounds < given.rounds or time.process_time() < ends_s)
    counts = ", ".join(f"{count:,} {outcome}" for outcome, count in sorted(findings.counts.items()))
    print(f"{given.group}: {len(parsers)} parsers, seed {given.seed}, {time.process_time():.0f} s of CPU: {counts}")
    for failure, content in findings.failures.items():
        print(f"{failure}\n  {len(content):,} bytes: {content[:200]!r} {content[200:][-60:]!r}")
    return bool(findings.failures)


def _confine(folder: str) -> None:
    """A parser gets a MemoryError instead of this machine's memory, and reaches no other machine."""
    os.chdir(folder)
    os.environ["WEFT_DATA_DIR"] = folder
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
