"""Suites of system calls, for the gate: six files of CPython's tests, and those of the Linux Test Project."""

import os
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

from tests.suites.programs import Outcomes, Suite

CPYTHON_FILES = ("test_os", "test_io", "test_socket", "test_signal", "test_threading", "test_subprocess")
REFUSED = "refused"
TABLE = Path(__file__).parents[2] / "rust/run/gate/src"
# The interpreters that tests start get neither the ballast nor the stress mode, with which some would take hours.
_RUN_PAGED = """
import os
ballast, os.environ["WEFT_RUN_GATE"] = os.urandom(24 << 20), "on"
from test.libregrtest.main import main
main()
"""
# The folders whose names differ from those of the calls.
_OTHER_FOLDERS = (
    "fadvise fstatat pread prlimit pselect pwrite recv send sigaction signal sigpending sigprocmask sigsuspend "
    "sigtimedwait sigwait sigwaitinfo wait waitpid"
)
_PROCESS_FOLDERS = (
    "alarm clone clone3 execl execle execlp execv execve execveat execvp exit exit_group fork futex get_robust_list "
    "gettid kill pause pidfd_send_signal rt_sigaction rt_sigprocmask rt_sigqueueinfo rt_sigsuspend rt_sigtimedwait "
    "rt_tgsigqueueinfo set_robust_list set_tid_address sgetmask sigaction sigaltstack sighold signal signalfd "
    "signalfd4 sigpending sigprocmask sigrelse sigsuspend sigtimedwait sigwait sigwaitinfo ssetmask tgkill tkill "
    "vfork wait wait4 waitid waitpid"
)
_QUICK_S, _SLOW_S = 2, 120
# Some tests run a program that lies beside them, and some leave processes behind. The limit is that of a login.
_RUN_EACH = """
ulimit -Sn 1024
for test; do
    PATH=${test%/*}:$PATH setsid env --default-signal timeout -k 1 $0 $test >output 2>&1 &
    wait $!; status=$?
    pkill -KILL --session $!
    cat output; echo "${test##*/}: status $status"
done
"""


def cpython_file(name: str, _: Path) -> Suite:
    """One file of CPython's `test` package, with an outcome for each test."""

    def read(text: str) -> Outcomes:
        started = re.findall(r"^\w+ \((test\.[\w.]+)\)", text, re.MULTILINE)
        failed = set(re.findall(r"^(?:FAIL|ERROR): \w+ \((test\.[\w.]+)\)", text, re.MULTILINE))
        has_ended = "Total tests:" in text
        return {test: "failed" if test in failed or not has_ended else "ok" for test in started}

    command = [sys.executable, "-u", "-c", _RUN_PAGED, "-v", name]
    return Suite(f"CPython {name}", sys.version.split()[0], Path.cwd(), command, read, needs_ballast=False)


def ltp(_: Path) -> Suite:
    """The tests of the gate's calls in the built tree that LTP names, as far as they pass quickly for this user."""
    calls = {name for path in TABLE.glob("*.rs") for name in re.findall(r"SYS_([a-z]\w+)", path.read_text())}
    return _passing_tests("LTP", {*calls, *_OTHER_FOLDERS.split()}, _QUICK_S)


def ltp_processes(_: Path) -> Suite:
    """Its tests of forks, programs, signals and threads that pass for this user."""
    return _passing_tests("LTP processes", set(_PROCESS_FOLDERS.split()), _SLOW_S)


def _passing_tests(title: str, names: set[str], limit_s: int) -> Suite:
    if not (root := Path(os.environ.get("LTP", ""))).joinpath("runtest/syscalls").exists():
        raise SystemExit("weft: set LTP to a checkout of the Linux Test Project in which `make` has run")
    folders = [root / "testcases/kernel/syscalls" / name for name in sorted(names)]
    listed = {
        line.split()[1] for line in (root / "runtest/syscalls").read_text().splitlines() if len(line.split()) == 2
    }
    built = [path for folder in folders for path in sorted(folder.glob("*")) if path.name in listed]
    quick = subprocess.run(["bash", "-c", _RUN_EACH, str(limit_s), *built], capture_output=True, check=True).stdout
    passing = _read_statuses(quick.decode(errors="replace"))
    tests = [str(path) for path in built if passing.get(path.name) == "ok"]
    command = ["env", "LTP_TIMEOUT_MUL=4", "bash", "-c", _RUN_EACH, str(_SLOW_S), *tests]
    return Suite(title, (root / "VERSION").read_text().strip(), Path.cwd(), command, _read_statuses)


def _read_statuses(text: str) -> Outcomes:
    """A test is refused if it did not pass after Weft had named the cause."""
    outcomes, begin = {}, 0
    for found in re.finditer(r"(\S+): status (\d+)$", text, re.MULTILINE):
        is_refused = (
            re.search(r"weft: .*(ask an administrator|the program is stopped)", text[begin : found.start()]) is not None
        )
        failure = REFUSED if is_refused else "skipped" if found[2] == "32" else "failed"
        outcomes[found[1]], begin = "ok" if found[2] == "0" else failure, found.end()
    return outcomes


SUITES = {**{name: partial(cpython_file, name) for name in CPYTHON_FILES}, "ltp": ltp, "ltp-processes": ltp_processes}
