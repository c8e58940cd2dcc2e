"""The test suites select the right tests, and report skips."""

from tests.cargo_test import summarize
from tests.short_suite import EXCLUDED, INCLUDED, TESTS

CARGO_OUTPUT = """\
     Running unittests src/lib.rs (target/debug/build/weft-sys/0123abcd/out/weft_sys-0123abcd)
---- uffd::copies stdout ----
skipped: no userfaultfd
skipped: no userfaultfd
---- clock::ticks stdout ----
tick
test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.25s
     Running tests/idle.rs (target/debug/build/weft-sys/0123abcd/out/idle-0123abcd)
thread 'idles' panicked
test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
     Running tests/soft_roce.rs (target/debug/build/weft-sys/0123abcd/out/soft_roce-0123abcd)
soft_roce: skipped: no device
""".splitlines()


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
