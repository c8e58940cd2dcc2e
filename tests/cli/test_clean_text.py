"""Names with control codes, which a terminal would obey."""

import io
import json
import subprocess
import sys

import pytest

from weft.cli import output
from weft.model.escaping import printable

NASTY = "a\r\x1b]0;owned\x07\x1b[31mred\u202e\x9b5m\x00"


@pytest.mark.parametrize(("text", "left"), [(NASTY, "a]0;owned[31mred5m"), ("größe\tµs 世界\n", "größe\tµs 世界\n")])
def test_control_codes_are_removed(text: str, left: str) -> None:
    assert printable(text) == left


def test_tables_keep_own_colours_only(monkeypatch: pytest.MonkeyPatch) -> None:
    table = output.new_table("name")
    table.add_row(NASTY, style="red")
    console = output.console()
    console.file, console._color_system = io.StringIO(), None
    console.print(table)
    printed = console.file.getvalue()
    assert "owned" in printed
    assert printable(printed) == printed


def test_commands_print_clean_messages_and_exact_json() -> None:
    program = (
        "import sys, click; sys.argv = ['weft', '--version']\n"
        "from weft.cli import __main__, output\n"
        "try: __main__.main()\n"
        "except SystemExit: pass\n"
        f"name = {NASTY!r}\n"
        "click.echo(name, err=True); output.print_json({'name': name}, on_one_line=True)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "owned" in done.stderr
    assert printable(done.stderr) == done.stderr
    line = done.stdout.splitlines()[1]
    assert printable(line) == line
    assert json.loads(line) == {"name": NASTY}
