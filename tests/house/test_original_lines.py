"""Every line of the original documents has a test, or a reason why it does not work (`original_lines.txt`)."""

import re
from pathlib import Path

from tests.house.makefiles import MAKEFILES

ROOT = Path(__file__).parents[2]
LINES = Path(__file__).with_name("original_lines.txt").read_text().splitlines()
ROWS = [line.split(" | ") for line in LINES if line and not line.startswith(("#", "["))]


def exists(test: str) -> bool:
    if test.startswith("make "):
        return f"\n{test.removeprefix('make ')}:" in MAKEFILES
    file, _, name = test.partition("::")
    path = ROOT / (file if file.startswith("rust/") else f"tests/{file}")
    return path.exists() and (not name or re.search(rf"(def test_|fn ){name}\(", path.read_text()) is not None)


def test_every_line_has_its_test() -> None:
    assert {status for status, _, _ in ROWS} == {"W", "H", "N"}
    missing = [f"{what}: {test}" for status, what, test in ROWS if status != "N" and not exists(test)]
    assert not missing, "name the tests that run these now"


def test_every_unsupported_line_has_a_reason() -> None:
    allowed = re.compile(r"(impossible|released|source):( \S+){5,}")
    assert not [what for status, what, reason in ROWS if status == "N" and not allowed.fullmatch(reason)]
