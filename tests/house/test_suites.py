"""The test suites select the right tests, report skips, and install their packages reliably."""

import os
import subprocess
from pathlib import Path

from tests.cargo_test import summarize
from tests.short_suite import EXCLUDED, INCLUDED, TESTS

CARGO_OUTPUT = """\
     Running unittests src/lib.rs (target/debug/deps/weft_sys-0123abcd)
---- uffd::copies stdout ----
skipped: no userfaultfd
skipped: no userfaultfd
---- clock::ticks stdout ----
tick
test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.25s
     Running tests/idle.rs (target/debug/deps/idle-0123abcd)
thread 'idles' panicked
test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
     Running tests/soft_roce.rs (target/debug/deps/soft_roce-0123abcd)
soft_roce: skipped: no device
""".splitlines()
# The first call fails, the second finds a lock, and later ones succeed.
APT_GET = """
echo "$@" >>calls
case $(wc -l <calls) in 1) exit 100 ;; 2) echo "E: Could not get lock /var/lib/apt/lists/lock"; exit 100 ;; esac
"""


def test_every_feature_has_a_cluster_test_in_the_short_suite() -> None:
    features = {path.parent for path in (TESTS / "process").rglob("test_*.py")}
    assert TESTS / "process" not in features, "move the test into the folder of its feature"
    assert features == {(TESTS / entry.partition("::")[0]).parent for entry in INCLUDED}, "see tests/short_suite.toml"


def test_short_suite_lists_only_existing_tests() -> None:
    for entry in (*INCLUDED, *EXCLUDED):
        file, _, test = entry.partition("::")
        name, _, case = test.removesuffix("]").partition("[")
        assert (TESTS / file).exists(), entry
        assert not name or f"def {name}(" in (TESTS / file).read_text(), entry
        assert not case or f'"{case}"' in (TESTS / file).read_text(), entry


def test_rust_report_counts_skips_and_keeps_failures() -> None:
    assert list(summarize(CARGO_OUTPUT)) == [
        "weft_sys: 2 passed, 1 skipped in 0.25s",
        "  SKIPPED uffd::copies: no userfaultfd",
        *CARGO_OUTPUT[8:10],
        "soft_roce: skipped: no device",
    ]


def test_failed_installation_is_retried_and_waits_for_the_lock(tmp_path: Path) -> None:
    for name, script in (("apt-get", APT_GET), ("id", "echo 0")):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "tests").symlink_to(TESTS)
    (tmp_path / "Makefile").write_text("BUILD := .\ninclude tests/tests.mk\nit:\n\t@$(call NEED,false,example,it)\n")
    for expected_calls in (1, 4, 4):
        subprocess.run(["make", "it"], cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, check=True)
        calls = (tmp_path / "calls").read_text().splitlines()
        assert len(calls) == expected_calls
    assert calls[-1].endswith("install -y --no-install-recommends example")
