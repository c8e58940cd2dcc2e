"""`tests` and `benches` share code only through `harness`, which needs neither of them."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TESTS_OF_BENCHMARKS = {
    "test_bench_programs.py",
    "test_benches.py",
    "test_far_benches.py",
    "test_job_results.py",
    "test_scale.py",
}


def uses(program: str, package: str) -> bool:
    """Whether a program imports the package, or names one of its modules or programs in a string, as for `-m`."""
    named = re.compile(rf"^{package}(\.[\w.]*|/[\w/]+\.(py|c))$|(-m|from|import) {package}(\.\w|$)", re.MULTILINE)
    for node in ast.walk(ast.parse(program)):
        match node:
            case ast.Import(names=names) if any(one.name.partition(".")[0] == package for one in names):
                return True
            case ast.ImportFrom(module=str(module)) if module.partition(".")[0] == package:
                return True
            case ast.Constant(value=str(text)) if named.search(text):
                return True
    return False


def users(folder: str, package: str) -> set[str]:
    paths = (ROOT / folder).rglob("*.py")
    return {path.name for path in paths if package in (text := path.read_text()) and uses(text, package)}


@pytest.mark.parametrize(("folder", "package"), [("harness", "tests"), ("harness", "benches"), ("benches", "tests")])
def test_folder_does_not_use_package(folder: str, package: str) -> None:
    assert users(folder, package) == set(), "move what is shared into harness/"


def test_only_tests_of_benchmarks_use_benches() -> None:
    assert users("tests", "benches") == TESTS_OF_BENCHMARKS, "move what is shared into harness/"


@pytest.mark.parametrize(
    "program",
    [
        "import one.b",
        "def f():\n from one import b",
        "run('-m', f'one.{b}')",
        "run('python -m one.b')",
        "cc('one/b/c.c')",
    ],
)
def test_use_is_found(program: str) -> None:
    assert uses(program, "one")
    assert not uses(program.replace("one", "ones"), "one")
