"""Runs the tests of paging and fork on older kernels, as an ordinary user (`make test-kernels`).

Each part is prepared on this machine and then runs in a new guest. The kernel 6.12 lacks only eviction by moving,
so `--kernel 6.12` shows whether a failure is due to an older kernel or to the guest.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import product

from harness.guests.debian_kernels import SUITES, unpacked_kernel
from tests.kernels import rust_tests, short_sweep
from tests.kernels.guest import Guest, compile_bytecode

OLDER_KERNELS = ("5.10", "6.1")
_PART_S = 3 * 3600
"""In real time, of which a busy machine gives a guest little. Tests have their own deadlines in the guest's time."""
_COLLECT_S = 300
_FORK_TESTS = ("run/test_forked_children.py", "run/test_random_forks.py")
_WITHOUT_DISPATCH = "5.10"


def _readme() -> list[str]:
    return [sys.executable, "tests/documented_programs.py", "--keep-bytecode", "readme"]


def _rust() -> list[str]:
    programs = rust_tests.build(["weft-sys", "weft-pager"])
    # Some tests lock their memory or pin it for io_uring.
    return ["prlimit", "--memlock=unlimited", sys.executable, "-m", "tests.kernels.rust_tests", *programs]


def _pager() -> list[str]:
    rust_tests.build_examples(["pager", "rdma-transport", "weft-verbs"])
    return _pytest("pager/test_pager.py")


def _ranges() -> list[str]:
    # Each test starts several programs, which takes an emulated CPU minutes. These depend on the kernel.
    wanted = "(direct_read or discarding or outlive or (suspended and 0) or (killed and coherent-1)) and not after-5.10"
    wanted += " and (direct_read or not userfaultfd)"
    return [*_pytest("pager/test_shared_range.py"), "-k", wanted]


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


def _gate() -> list[str]:
    # The first needs root, the next two cannot happen inside the gate, and the last is too slow to emulate.
    left_out = "not (without_room or c_library_has_touched or later_child_could or cases_give_their_native_output)"
    example = "run/test_preload.py::test_recipe"
    return [*_pytest("run/test_gate.py", example, *_FORK_TESTS), "-k", left_out]


PARTS: dict[str, Callable[[], list[str]]] = {
    "forks": partial(_pytest, *_FORK_TESTS, "regions/test_region_forks.py"),
    "gate": _gate,
    "rust": _rust,
    "sweep": _sweep,
    "readme": _readme,
    "pager": _pager,
    "ranges": _ranges,
    "hosts": partial(_pytest, "pager/test_range_hosts.py"),
}
"""Each prepares a part, and returns its command. The longest come first."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.kernels.suite", description=__doc__)
    parser.add_argument("--kernel", choices=SUITES, action="append", help=f"default: {' and '.join(OLDER_KERNELS)}")
    parser.add_argument("--root", action="store_true", help="run as root")
    parser.add_argument("--kvm", action="store_true", help="use KVM instead of emulating the CPU")
    parser.add_argument("--jobs", type=int, default=min(os.cpu_count() or 1, 4), help="guests at a time, of 4 GiB each")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; default: all but gate")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}; choose from {', '.join(PARTS)}")
    commands = {part: PARTS[part]() for part in options.parts or [part for part in PARTS if part != "gate"]}
    kernels = options.kernel or OLDER_KERNELS
    for series in kernels:
        unpacked_kernel(series)
    compile_bytecode()

    def run(part: str, series: str) -> tuple[int, str]:
        guest = Guest(series, as_root=options.root, with_sysctl=part != "gate", kvm=options.kvm, deadline_s=_PART_S)
        if part == "hosts":  # It creates machines, and then runs its pagers as an ordinary user.
            guest = replace(guest, as_root=True, modules=("veth", "bridge"))
        began_s = time.monotonic()
        status = guest.run(commands[part], prefix=f"{series} {part}: ")
        verdict = "FAILED" if status else "passed"
        return status, f"weft: {part} on Linux {series} {verdict} in {time.monotonic() - began_s:.0f} s"

    pairs = [pair for pair in product(commands, kernels) if pair != ("gate", _WITHOUT_DISPATCH)]
    if not pairs:
        parser.error(f"Linux {_WITHOUT_DISPATCH} has no gate; select another kernel")
    with ThreadPoolExecutor(options.jobs) as guests:
        results = list(guests.map(lambda pair: run(*pair), pairs))
    print(*(row for _, row in results), sep="\n")
    return int(any(status for status, _ in results))


if __name__ == "__main__":
    sys.exit(main())
