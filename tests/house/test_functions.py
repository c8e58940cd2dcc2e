"""Functions fit on a screen. An exception is listed here with its reason."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]
LINES_MAX = 70
"""With its signature and docstring: what a reader sees at once."""
EXCEPTIONS: dict[str, str] = {}
"""File and function, and why it is longer."""


def long_functions(text: str) -> list[str]:
    """The functions of a program that have too many lines."""
    return [
        node.name
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and (node.end_lineno or 0) - node.lineno + 1 > LINES_MAX
    ]


def test_functions_are_short() -> None:
    found = {
        f"{path.relative_to(ROOT)}: {name}"
        for folder in ("python", "harness", "tests")
        for path in (ROOT / folder).rglob("*.py")
        if (text := path.read_text()).count("\n") > LINES_MAX
        for name in long_functions(text)
    }
    assert found == set(EXCEPTIONS), f"functions of more than {LINES_MAX} lines; split them"


def test_long_function_is_found() -> None:
    short = "def short():\n" + "    pass\n" * (LINES_MAX - 1)
    assert long_functions(short + short.replace("short", "long") + "    pass\n") == ["long"]
