"""Runs the tests of paging and fork on older kernels, as an ordinary user (`make test-kernels`).

Each part is prepared on this machine and then runs in a new guest. The kernel 6.12 has every feature that Weft uses,
so `--kernel 6.12` shows whether a failure is due to an older kernel or to the guest.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from benches.debian_kernels import SUITES

from tests.kernels import rust_tests, short_sweep
from tests.kernels.guest import Guest

OLDER_KERNELS = ("5.10", "6.1")
_PART_S = 3600
_COLLECT_S = 300


def _readme() -> list[str]:
    return [sys.executable, "tests/documented_programs.py", "--keep-bytecode", "readme"]


def _rust() -> list[str]:
    programs = rust_tests.build(["weft-sys", "weft-pager"])
    # Some tests lock their memory or pin it for io_uring.
    return ["prlimit", "--memlock=unlimited", sys.executable, "-m", "tests.kernels.rust_tests", *programs]


def _pager() -> list[str]:
    rust_tests.build_examples(["pager", "rdma-transport", "weft-verbs"])
    return _pytest("test_pager.py")


def _pytest(*files: str) -> list[str]:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "tests.kernels.no_skips"]
    command += ["-p", "no:hypothesispytest"]  # These tests do not use it, and its import is slow.
    command += [f"tests/process/{file}" for file in files]
    # This stores the bytecode with pytest's assertions, which the guest cannot write.
    subprocess.run([*command, "--collect-only"], stdout=subprocess.DEVNULL, check=False, timeout=_COLLECT_S)
    return [*command, "--verbose"]


def _sweep() -> list[str]:
    short_sweep.write_inputs()
    return [sys.executable, "-m", "tests.kernels.short_sweep"]


PARTS: dict[str, Callable[[], list[str]]] = {
    "readme": _readme,
    "rust": _rust,
    "pager": _pager,
    "forks": partial(_pytest, "test_forked_children.py", "test_random_forks.py", "test_region_forks.py"),
    "sweep": _sweep,
}
"""Each prepares a part, and returns its command."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.kernels.suite", description=__doc__)
    parser.add_argument("--kernel", choices=SUITES, action="append", help=f"default: {' and '.join(OLDER_KERNELS)}")
    parser.add_argument("--root", action="store_true", help="run as root")
    parser.add_argument("--kvm", action="store_true", help="use KVM instead of emulating the CPU")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; default: all")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}; choose from {', '.join(PARTS)}")
    commands = {part: PARTS[part]() for part in options.parts or PARTS}
    rows, has_failed = [], False
    for series in options.kernel or OLDER_KERNELS:
        for part, command in commands.items():
            print(f"weft: {part} on Linux {series}", flush=True)
            began_s = time.monotonic()
            status = Guest(series, as_root=options.root, kvm=options.kvm, deadline_s=_PART_S).run(command)
            has_failed |= status != 0
            verdict = "FAILED" if status else "passed"
            rows.append(f"weft: {part} on Linux {series} {verdict} in {time.monotonic() - began_s:.0f} s")
    print(*rows, sep="\n")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
