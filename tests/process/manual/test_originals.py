"""The README's start commands of the five original systems are those that the guide runs."""

import re

from tests.house.pages import DOCS, ROOT
from tests.process.manual.transcripts import steps_of


def test_readme_shows_the_commands_of_the_guide() -> None:
    table = (ROOT / "README.md").read_text().partition("## The five original systems")[2].partition("\n## ")[0]
    commands = re.findall(r"\| `([^`]+)` \|$", table, re.MULTILINE)
    sections = (DOCS / "guide" / "originals.md").read_text().split("\n## ")[1:-1]
    assert len(commands) == len(sections) == 5
    for command, section in zip(commands, sections, strict=True):
        assert any(re.match(rf"{re.escape(command)}\s", step.typed) for step in steps_of(section)), command
