"""Every line of the original systems' documents keeps the test that runs it (`original_lines.txt`)."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
LINES = Path(__file__).with_name("original_lines.txt").read_text().splitlines()


def exists(test: str) -> bool:
    if test.startswith("make "):
        return f"\n{test.removeprefix('make ')}:" in (ROOT / "Makefile").read_text()
    file, _, name = test.partition("::")
    path = ROOT / (file if file.startswith("rust/") else f"tests/{file}")
    return path.exists() and (not name or re.search(rf"(def test_|fn ){name}\(", path.read_text()) is not None)


def test_every_line_has_its_test() -> None:
    rows = [line.split(" | ") for line in LINES if line and not line.startswith(("#", "["))]
    assert {status for status, _, _ in rows} == {"W", "H"}
    assert not [f"{what}: {test}" for _, what, test in rows if not exists(test)], "name the tests that run these now"
