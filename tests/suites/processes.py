"""Suites about the life of processes: bash's, and the C library's tests of forks, programs, signals and threads."""

import re
from pathlib import Path

from tests.suites.debian_source import run, unpack, version_of
from tests.suites.programs import BUILD_GLIBC_SUPPORT, Outcomes, Suite

# The tests that build without the rest of the source. Those named `static` are meant to be linked statically.
# Also left out: two that need all 1,024 thread-specific keys, of which Weft has two, and one that waits until its
# process has one thread, which a paged one never has.
_BUILD_GLIBC_TESTS = r"""
names='fork|Fork|exec|spawn|wait|system|popen|sig|raise|kill|exit|abort|basic|create|join|detach|thrd|tss|tsd|key'
names="$names|once|stack|timer|cleanup|cancel"
ls ../{nptl,sysdeps/pthread,posix,signal}/tst-*.c ../stdlib/tst-system.c ../libio/tst-popen*.c |
    grep -E "/tst-[^/]*($names)" |
    grep -vE 'static|mod|cancelx|cleanupx|thread-affinity|key[14]\.|cancel-exited' |
    xargs -P 2 -n 1 sh -c 'gcc $0 -o $(basename $1 .c) $1 libsupport.a -lpthread -ldl -lrt 2>/dev/null || :' \
        "$flags"
find . -maxdepth 1 -name 'tst-*' -executable -printf '%f\n' | sort >tests; test -s tests
"""
# Most of these tests wait, so several run at once. They write into a folder of the user's.
_RUN_GLIBC_TESTS = r"""
cd "$(mktemp -d)"
xargs -P 4 -I TEST sh -c 'setsid -w timeout -k 1 900 "$0/TEST" >TEST.said 2>&1; status=$?
    grep ^weft: TEST.said; echo "TEST: status $status"' "$0" <"$0/tests"
"""
# Each script compares its output with the expected one. Some tests open the terminal.
_RUN_BASH_TESTS = r"""
cp -r "$0/tests" "$(mktemp -d)/tests" && cd "$_" || exit
export PATH=$0/weft:$PWD:$PATH THIS_SH=/bin/bash BUILD_DIR=$0
ls run-* | grep -vE 'run-(all|minimal|gprof)$' | xargs -P 3 -I TEST sh -c '
    TMPDIR=$(mktemp -d) BASH_TSTOUT=$PWD/TEST.got setsid -w timeout -k 1 600 sh TEST >TEST.said 2>&1; status=$?
    cat TEST.said; echo "TEST: status $status"'
"""


def _read_statuses(text: str) -> Outcomes:
    return {
        name: {"0": "ok", "77": "skipped"}.get(status, "failed")
        for name, status in re.findall(r"^(\S+): status (\d+)$", text, re.MULTILINE)
    }


def bash(sources: Path) -> Suite:
    """All of bash's tests, with this machine's bash."""
    source = unpack("bash", sources)
    (source / "weft").mkdir(exist_ok=True)
    for name in ("recho", "zecho", "printenv", "xcase"):
        if not (source / "weft" / name).exists():
            headers = ["-DHAVE_STRING_H", "-DHAVE_STDLIB_H", "-DHAVE_UNISTD_H", "-I.", "-Iinclude"]
            run(["cc", "-w", *headers, f"support/{name}.c", "-o", f"weft/{name}"], source)
    return Suite("bash", version_of(source), source, ["bash", "-c", _RUN_BASH_TESTS, str(source)], _read_statuses)


def glibc_processes(sources: Path) -> Suite:
    """The C library's tests of forks, programs, signals and threads."""
    source = unpack("glibc", sources)
    built = source / "weft-processes"
    if not (built / "tests").exists():
        built.mkdir(exist_ok=True)
        run(["bash", "-c", BUILD_GLIBC_SUPPORT + _BUILD_GLIBC_TESTS], built)
    command = ["bash", "-c", _RUN_GLIBC_TESTS, str(built)]
    return Suite("glibc processes", version_of(source), built, command, _read_statuses)


SUITES = {"bash": bash, "glibc-processes": glibc_processes}
