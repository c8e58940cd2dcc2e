"""Every code block of the README and of docs/ is run by a test, or is listed in `documented_blocks.toml`.

`tests/process/manual/test_guides.py` replays the guides' transcripts, and `tests/documented_programs.py` runs the
Python blocks of the recipes. `tests/process/manual/test_documentation.py` runs the Python blocks of the other pages,
and their `weft` commands. Blocks marked `text` or `mermaid` are output or diagrams.
"""

import re
import shlex
from pathlib import Path

import click
import pytest

from tests.documented_programs import needs_engine
from tests.house import pages
from tests.house.pages import BENCHMARKS, BLOCK, GUIDES, LISTED, RECIPES, ROOT, listed_for
from tests.house.test_original_lines import exists
from tests.process.manual.test_documentation import DOCUMENTS, GUESTS, RECEIPTS, snippets_of
from tests.process.manual.transcripts import steps_of
from weft.cli.__main__ import weft as weft_command

PAGES = [page for page in pages.PAGES if page != BENCHMARKS]
SHELL = ("", "sh")
NOT_EXAMPLES = ("text", "mermaid", "{eval-rst}")
EXECUTED_MIN = 148
"""Raise this as the manual grows. Lower it only if examples were removed on purpose."""


def is_run_by_default(page: Path, language: str, text: str) -> bool:
    if page in GUIDES:
        return language in ("console", "pycon")
    if language == "python":
        return not needs_engine(text) if page in RECIPES else text in snippets_of(page)
    only_weft = all(line.startswith(("weft ", "#")) for line in text.splitlines() if line)
    return not language and only_weft and page in DOCUMENTS and page not in (GUESTS, RECEIPTS)


def unknown_words(words: list[str]) -> list[str]:
    """Return the subcommands and long options of a `weft` command line that do not exist."""
    context = click.Context(weft_command)
    while words and isinstance(group := context.command, click.Group) and re.fullmatch(r"[a-z][a-z-]*", words[0]):
        if (command := group.get_command(context, words[0])) is None:
            return words[:1]
        context, words = click.Context(command, parent=context), words[1:]
    if isinstance(context.command, click.Group) or context.command.context_settings.get("allow_extra_args"):
        return []  # `weft node` and `weft coordinator` pass their options to another process.
    known = {name for one in context.command.get_params(context) for name in (*one.opts, *one.secondary_opts)}
    own = words[: words.index("--")] if "--" in words else words
    return [word for word in own if word.startswith("--") and word.partition("=")[0] not in known]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_block_is_run_or_listed(page: Path) -> None:
    listed = listed_for(page)
    others = [
        text
        for language, text in BLOCK.findall(page.read_text())
        if language not in NOT_EXAMPLES and not is_run_by_default(page, language, text)
    ]
    unlisted = [text for text in others if not any(key in text for key in listed)]
    assert unlisted == [], "run these blocks in a test, and add them to documented_blocks.toml"
    ambiguous = [key for key in listed if sum(key in text for text in others) != 1]
    assert ambiguous == [], "each entry of documented_blocks.toml must match exactly one block"


def test_no_fewer_examples_run_than_before() -> None:
    by_default = sum(is_run_by_default(page, *block) for page in PAGES for block in BLOCK.findall(page.read_text()))
    by_own_test = sum(check == "run" for entries in LISTED.values() for check, _ in entries.values())
    assert by_default + by_own_test >= EXECUTED_MIN


def test_every_transcript_of_a_guide_is_replayed() -> None:
    for guide in GUIDES:
        prompts = re.findall(r"^(?:>>>|(?:\[\w+\])?\$) ", guide.read_text(), re.MULTILINE)
        assert len(list(steps_of(guide.read_text()))) == len(prompts), guide.name


def test_listed_tests_exist() -> None:
    for page, entries in LISTED.items():
        assert ROOT / page in PAGES
        for key, (check, test) in entries.items():
            assert check in ("run", "similar", "none")
            assert check == "none" or exists(test), f"{page}: {key}: {test} does not exist"


def test_documented_commands_and_options_exist() -> None:
    assert unknown_words(["region", "lisst"]) == ["lisst"]
    assert unknown_words(["run", "--locall", "1GiB", "--", "sort", "--stable"]) == ["--locall"]
    for page in PAGES:
        content = page.read_text()
        blocks = "".join(text for language, text in BLOCK.findall(content) if language in SHELL)
        lines = re.findall(r"^weft (.+)", blocks, re.MULTILINE) + re.findall(r"`weft ([^`]+)`", BLOCK.sub("", content))
        wrong = {line: words for line in lines if (words := unknown_words(shlex.split(line, comments=True)))}
        assert wrong == {}, page.name
