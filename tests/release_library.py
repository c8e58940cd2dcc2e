"""Tests `weft run` as most users run it: `python -m tests.release_library LIBRARY`, or `make test-release`.

They have the optimized library of a wheel, no privileges, and a kernel before 6.8. So their system calls go through the
gate, and their pages are evicted by copying.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from tests.prerequisites import CAN_CREATE_NAMESPACES
from tests.process.ordinary_user import HOME, as_ordinary_user
from weft.dataplane import report_machine
from weft.jobs.unservable_programs import LIBRARY, SHELL, find_obstacle

_ROOT = Path(__file__).parents[1]
_TESTS = (
    "test_gate.py::test_cases_give_their_native_output[on-]",
    "test_gate.py::test_cases_give_their_native_output_before_paging_starts",
    "test_gate.py::test_paging_starts_inside_every_kind_of_call[1]",
    "test_gate.py::test_calls_race_with_ordinary_eviction",
    "test_preload.py::test_program_finds_its_content_again[fork]",
    "test_preload.py::test_program_finds_its_content_again[run_others]",
    "test_random_io.py::test_random_io_gives_native_results",
    "test_random_lives.py::test_processes_live_as_they_do_natively",
    "test_native_habits.py::test_script_gives_its_native_output[heap-after-6.1]",
    "test_random_forks.py::test_processes_read_what_they_read_natively",
)


def main(library: Path) -> int:
    obstacle = find_obstacle(SHELL) or report_machine()["gate_error"]
    if obstacle or not CAN_CREATE_NAMESPACES:
        print(f"weft: the tests of the release library are skipped: {obstacle or 'they need root, with namespaces'}")
        return int(bool(os.environ.get("PAGING_REQUIRED")))
    # The mount exists only in the user's namespace, so the installed library does not change.
    replace = shlex.join(["mount", "--bind", str(library), str(LIBRARY)])
    command = as_ordinary_user(may_serve_faults=False, first=[replace])
    # `privileges` selects the gate even if vm.unprivileged_userfaultfd is 1.
    command += ["env", f"--chdir={_ROOT}", f"TMPDIR={HOME}", "WEFT_HIDE_KERNEL_FEATURES=after-6.1,privileges"]
    command += [sys.executable, "-m", "pytest", "-q", "--numprocesses=2", "--durations=5", "-m", "long or not long"]
    command += ["-p", "no:cacheprovider", "-p", "no:hypothesispytest", "-p", "tests.kernels.no_skips"]
    return subprocess.call([*command, *(f"tests/process/run/{test}" for test in _TESTS)])


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve()))
