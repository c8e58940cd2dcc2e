"""Drives the processes of `programs/range_member.py`."""

import ast
import mmap
import os
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS
from weft.cli.demo.crew import Child

PROGRAM = PROGRAMS / "range_member.py"
SIGBUS = -1
"""What `read` and `add` return instead of a value."""


def arguments(library: Path, node: int, nodes: int, size_bytes=4 << 20, flags=mmap.MAP_PRIVATE) -> list[str]:
    return [*map(str, (library, node, nodes, size_bytes, flags))]


def skip_if_unsupported(failure: object) -> None:
    """Where paging is required, as in CI, the caller's assertion fails instead."""
    if "NotSupported" in str(failure) and not os.environ.get("PAGING_REQUIRED"):
        pytest.skip(str(failure))


@dataclass
class Member:
    child: Child

    def __call__(self, expression: str, deadline_s: float = DEADLINE_S):
        self.child.say(expression)
        return self.result(deadline_s)

    def result(self, deadline_s: float = DEADLINE_S):
        """The next result: its value if it is a literal, and otherwise its text."""
        text = self.child.line_with("= ", deadline_s).removeprefix("= ")
        try:
            return ast.literal_eval(text)
        except SyntaxError, ValueError:
            return text

    def suspend(self) -> None:
        self.child.process.send_signal(signal.SIGSTOP)
        threads = Path(f"/proc/{self.child.pid}/task")
        wait_until(lambda: all(") T " in state.read_text() for state in threads.glob("*/stat")))

    def resume(self) -> None:
        self.child.process.send_signal(signal.SIGCONT)

    def said(self, text: str) -> bool:
        return any(text in line for line in self.child.lines)


def together(members: list[Member], expression: str, deadline_s: float = DEADLINE_S) -> list:
    """Evaluate an expression in all members at the same time."""
    for member in members:
        member.child.say(expression)
    return [member.result(deadline_s) for member in members]
