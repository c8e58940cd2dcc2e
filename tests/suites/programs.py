"""The suites of programs: how each is made ready, started, and read.

A suite runs with a part of its tests: those that use memory, and that end in a minute or two.
"""

import re
import shutil
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.suites.debian_source import run, unpack, version_of

Outcomes = dict[str, str]
"""What became of each test: `ok`, `failed` or `skipped`."""


@dataclass
class Suite:
    """One suite, ready to run."""

    name: str
    version: str
    folder: Path
    command: list[str]
    read: Callable[[str], Outcomes]
    needs_ballast: bool = True
    """Whether each of its processes gets memory that has to leave."""


def cpython(_: Path) -> Suite:
    """CPython's `test` package, in one process. Debian has it in `libpython3-testsuite`."""
    # Tests that collect garbage again and again touch all memory each time, and would take an hour.
    names = (
        "test_collections test_copy test_dict test_fork1 test_generators test_heapq test_json test_list test_mmap "
        "test_pickle test_sqlite3 test_subprocess test_thread test_zlib"
    )

    def read(text: str) -> Outcomes:
        started = re.findall(r"\[ *\d+/\d+(?:/\d+)?\] (test_\w+)", text)
        failed = re.findall(r"^(?:test )?(test_\w+) failed", text, re.MULTILINE)
        tests = re.search(r"^Total tests: run=([\d,]+)", text, re.MULTILINE)
        return {name: "failed" if name in failed else "ok" for name in started} | {
            f"{tests[1] if tests else 'no'} tests have run": "ok"
        }

    command = [sys.executable, "-m", "test", "-W", "--randseed", "1", *names.split()]
    return Suite("CPython", sys.version.split()[0], Path.cwd(), command, read)


def perl(sources: Path) -> Suite:
    """Perl's core tests, run by this machine's Perl."""
    source = unpack("perl", sources)
    if not (source / "t" / "perl").exists():
        (source / "t" / "perl").symlink_to(shutil.which("perl") or "perl")
        # The tests look for modules beside them; a source that was not built lacks those that the build makes.
        run(["perl", "-MFile::Find", "-e", _COPY_MODULES], source)
    tests = (
        "op/array.t op/hash.t op/sort.t op/split.t op/push.t op/splice.t op/substr.t op/sprintf.t op/fork.t re/pat.t"
    )
    return Suite(
        "Perl",
        version_of(source),
        source / "t",
        ["./perl", "TEST", *tests.split()],
        lambda text: {
            name: "ok" if outcome == "ok" else "failed"
            for name, outcome in re.findall(r"^t/(\S+) \.+ ?(ok|FAILED|\S+)", text, re.MULTILINE)
        },
    )


_COPY_MODULES = r"""
for my $from (grep { -d } @INC) {
    find({no_chdir => 1, wanted => sub {
        my $to = "lib" . substr($_, length $from);
        -d $_ ? mkdir $to : -e $to || symlink $_, $to;
    }}, $from);
}
"""


def php(sources: Path) -> Suite:
    """PHP's tests of its memory and arrays, each in a process of its own."""
    source = unpack("php8.2", sources)
    folders = [
        "Zend/tests/generators",
        "Zend/tests/weakrefs",
        *(str(path.relative_to(source)) for path in source.glob("Zend/tests/gc_0*.phpt")),
    ]
    command = [
        "php",
        "run-tests.php",
        "-q",
        "-p",
        shutil.which("php") or "php",
        "--no-color",
        "-g",
        "PASS,FAIL,SKIP",
        *folders,
    ]
    return Suite(
        "PHP",
        version_of(source),
        source,
        command,
        lambda text: {
            name: {"PASS": "ok", "SKIP": "skipped"}.get(outcome, "failed")
            for outcome, name in re.findall(r"(PASS|FAIL|SKIP|XFAIL)[^\[\n]* \[([^\]]+\.phpt)\]", text)
        },
    )


def sqlite(sources: Path) -> Suite:
    """SQLite's tests, in the program that its authors build for them."""
    source = unpack("sqlite3", sources)
    if not (source / "testfixture").exists():
        run(["./configure", "--enable-all"], source)
        run(["make", "CFLAGS=-O1", "testfixture"], source)
    names = "select1 select4 join insert update delete sort sort2 index trans blob memdb in where func fts3aa"
    return Suite(
        "SQLite",
        version_of(source),
        source,
        ["bash", "-c", f"for name in {names}; do ./testfixture test/$name.test; done"],
        lambda text: {
            name: "ok" if outcome == "Ok" else "failed"
            for name, outcome in re.findall(r"^(\S+)\.\.\. (Ok|\S.*|$)", text, re.MULTILINE)
        },
    )


def redis(sources: Path) -> Suite:
    """Redis' tests of its data types, against servers that they start."""
    source = unpack("redis", sources)
    for tool in ("server", "cli", "benchmark", "check-aof", "check-rdb", "sentinel"):
        (source / "src" / f"redis-{tool}").unlink(missing_ok=True)
        (source / "src" / f"redis-{tool}").symlink_to(shutil.which(f"redis-{tool}") or f"redis-{tool}")
    tests = [f"unit/type/{kind}" for kind in ("string", "hash", "set", "zset", "list")] + ["unit/dump", "unit/sort"]
    command = ["./runtest", "--clients", "1", *(word for test in tests for word in ("--single", test))]
    return Suite(
        "Redis",
        version_of(source),
        source,
        command,
        lambda text: {
            name: {"ok": "ok", "err": "failed"}.get(outcome, "skipped")
            for outcome, name in re.findall(
                r"\[(ok|err|exception|ignore|skip)\]: (.*?)(?: \(\d+ ms\))?$", _without_colours(text), re.MULTILINE
            )
        },
    )


def _without_colours(text: str) -> str:
    return re.sub(r"\x1b\[[\d;]*m", "", text)


def glibc(sources: Path) -> Suite:
    """The C library's tests of `malloc`, those that build without the rest of its source."""
    source = unpack("glibc", sources)
    built = source / "weft"
    if not (built / "tests").exists():
        built.mkdir(exist_ok=True)
        (built / "build.sh").write_text(BUILD_GLIBC_SUPPORT + _BUILD_GLIBC_TESTS)
        run(["bash", "build.sh"], built)
    script = 'for test in $(cat tests); do timeout 100 ./$test >$test.said 2>&1; echo "$test: status $?"; done'
    return Suite(
        "glibc malloc",
        version_of(source),
        built,
        ["bash", "-c", script],
        lambda text: {
            name: {"0": "ok", "77": "skipped"}.get(status, "failed")
            for name, status in re.findall(r"^(\S+): status (\d+)$", text, re.MULTILINE)
        },
    )


BUILD_GLIBC_SUPPORT = r"""
mkdir -p include && ln -sfn ../../support include/support && ln -sfn ../../malloc include/malloc
cp ../include/array_length.h ../include/intprops.h include/
for name in PUSH POP; do echo "#define DIAG_${name}_NEEDS_COMMENT"; done >include/libc-diag.h
for name in IGNORE IGNORE_Os; do echo "#define DIAG_${name}_NEEDS_COMMENT(...)"; done >>include/libc-diag.h
flags="-w -O1 -D_GNU_SOURCE -DTIMEOUTFACTOR=10 -include stdbool.h -include limits.h"
flags="$flags -I include -I ../support -I ../malloc"
for name in $(grep -oE '\-D[A-Z_]+_PATH' ../support/support_paths.c | sort -u); do paths="$paths $name=\"/tmp\""; done
for file in ../support/*.c; do
    case $file in */tst-*|*-container.c|*/links-dso*|*/test-driver.c) continue;; esac
    gcc $flags $paths -c $file 2>/dev/null
done
ar rcs libsupport.a *.o
"""
_BUILD_GLIBC_TESTS = r"""
for file in ../malloc/tst-*.c; do
    name=$(basename $file .c)
    gcc $flags -o $name $file libsupport.a -lpthread -ldl 2>/dev/null && echo $name
done >built
# Left out: heaps that the test brings itself (interpose); what only the C library's heap reports or notices (mallinfo2,
# tcache-leak, backtrace, tcfree1, tcfree2); settings of that heap (usable).
grep -vE 'interpose|mallinfo2|tcache-leak|backtrace|tcfree[12]|usable' built >tests; test -s tests
"""

SUITES = {"cpython": cpython, "perl": perl, "php": php, "sqlite": sqlite, "redis": redis, "glibc": glibc}
