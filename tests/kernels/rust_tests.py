"""Runs Rust test programs that were built elsewhere: `python -m tests.kernels.rust_tests PROGRAM...`.

The status is 1 if a test failed, hung or was skipped.
"""

import json
import os
import subprocess
import sys
from collections.abc import Sequence

_BUILD_S = 3600
_PROGRAM_S = 600
_NEED_TWO_CPUS = ("shares_cpu_detects_the_sender", "spinning_continues_if_peer_has_other_cpu")
"""The guest has one CPU. These tests are about polling, and not about paging."""


def build(packages: Sequence[str]) -> list[str]:
    """Build the tests of these packages, and return the paths of the test programs.

    They are optimized like the library, because an emulated CPU would otherwise need an hour for them.
    """
    command = ["cargo", "test", "--profile=dev", "--quiet", "--no-run", "--message-format=json-render-diagnostics"]
    command += [f"--package={package}" for package in packages]
    printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=_BUILD_S).stdout
    artifacts = [json.loads(line) for line in printed.splitlines()]
    return sorted(one["executable"] for one in artifacts if one.get("executable") and one["profile"]["test"])


def build_examples(packages: Sequence[str]) -> None:
    """Build the examples of these packages, which Python tests start."""
    command = ["cargo", "build", "--quiet", "--examples", *(f"--package={package}" for package in packages)]
    subprocess.run(command, check=True, timeout=_BUILD_S)


def has_passed(program: str) -> bool:
    """Run one program. Rust reports a test that returns early as passed, so only its message shows a skip."""
    print(f"weft: {os.path.relpath(program)}", flush=True)
    command = ["timeout", "--kill-after=10", str(_PROGRAM_S), program, "--nocapture"]
    command += [f"--skip={name}" for name in _NEED_TWO_CPUS]
    has_skipped = False
    with subprocess.Popen(
        command,
        env=os.environ | {"PAGING_REQUIRED": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        for line in process.stdout or ():
            print(line, end="", flush=True)
            has_skipped |= "skipped: " in line and "not applicable: " not in line
    return process.returncode == 0 and not has_skipped


def main(programs: Sequence[str]) -> int:
    failed = [program for program in programs if not has_passed(program)]
    for program in failed:
        print(f"weft: a test of {os.path.relpath(program)} failed, hung or was skipped")
    return int(bool(failed) or not programs)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
