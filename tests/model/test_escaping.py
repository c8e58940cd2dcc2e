"""Users' text stays text in commands and in other programs' files."""

import subprocess
import tomllib
from pathlib import Path

import pytest

from weft.model.escaping import quote_word, toml_value

TEXTS = ["my ca", "a'b\"c\\d", "$(false) `false` *", "a\nb = 1\x7f", "😀.example"]


@pytest.mark.parametrize("text", TEXTS)
def test_shell_reads_one_word(text: str) -> None:
    assert subprocess.check_output(["sh", "-c", f"printf '<%s>' {quote_word(Path(text))}"], text=True) == f"<{text}>"


@pytest.mark.parametrize("value", [*TEXTS, True, 7])
def test_toml_reads_the_same_value(value: str | int) -> None:
    assert tomllib.loads(f"key = {toml_value(value)}") == {"key": value}
