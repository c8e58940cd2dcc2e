"""Runs the examples of `docs/reference/originals.md` as written. A comment `# prints TEXT` is checked."""

import re
import shutil
from pathlib import Path

import pytest

from tests.process.machines import machines
from tests.process.manual.test_documentation import BLOCK, ROOT
from tests.process.transfers.test_c_and_python import built_libweft

pytestmark = pytest.mark.process

SECTIONS = re.split(r"^## ", (ROOT / "docs" / "reference" / "originals.md").read_text(), flags=re.MULTILINE)[1:]
EXAMPLES = {section.partition("\n")[0]: BLOCK.findall(section) for section in SECTIONS}


@pytest.mark.parametrize("system", EXAMPLES)
def test_first_example_runs(system: str, tmp_path: Path) -> None:
    [(_, script)] = EXAMPLES[system]
    [(before, last, expected)] = re.findall(r"(?s)\A(.*\n)([^\n]+)# prints ([^\n]+)\n\Z", script)
    if missing := [tool for tool in ("curl", "c++") if tool in script and not shutil.which(tool)]:
        pytest.skip(f"needs {missing[0]}")
    # The library of the tests' profile stands in for the release build.
    library = f"LIBWEFT={built_libweft()}" if "make " in script else ""
    with machines(tmp_path, "ada") as (ada,):
        (ada.home / ".build").mkdir()
        for name in ("Makefile", "examples", "rust"):
            (ada.home / name).symlink_to(ROOT / name)
        whole = f"trap 'kill %1 2>/dev/null || :; wait' EXIT\n{{\n{before}}} >&2\n{last}"
        assert expected in ada.run("env", f"MAKEFLAGS={library}", f"TMPDIR={ada.home}", "bash", "-ec", whole)


def test_readme_shows_the_commands_of_the_examples() -> None:
    table = (ROOT / "README.md").read_text().partition("## The five original systems")[2].partition("\n## ")[0]
    commands = re.findall(r"\| `([^`]+)` \|$", table, re.MULTILINE)
    assert len(commands) == len(EXAMPLES) == 5
    for command, [(_, script)] in zip(commands, EXAMPLES.values(), strict=True):
        assert re.search(rf"^{re.escape(command)}\s", script, re.MULTILINE), command
