"""What the demo reports about its processes."""

import pytest

from harness.waiting import DEADLINE_S
from weft.cli.demo.crew import Crew
from weft.runtime.command_failed import CommandFailed


def test_timed_out_wait_shows_the_last_output() -> None:
    with Crew({}) as crew:
        child = crew.start("job", "-c", "print(*range(100), sep='\\n'); input()")
        child.line_with("99", DEADLINE_S)
        with pytest.raises(CommandFailed, match=r"job did not exit .* last lines:\n  90\n(.*\n)*  99$"):
            child.wait(0.01)
