"""Escapes users' text for terminals, for the commands that Weft prints, and for other programs' files.

Headers carry only tokens and ids, which are checked, a percent-encoded path, and `weft.model.actor`.
"""

import glob
import json
import re
import shlex
from pathlib import PurePath
from typing import Final

from weft.model.errors import BadArgument

_CONTROL: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
"""Control codes, except tabs and new lines, and the marks that turn the direction of writing around."""
_NOT_IN_UNITS: Final = re.compile(r'["\\\x00-\x1f\x7f-\x9f\ud800-\udfff]')
"""systemd's directives differ in how they read quotes and backslashes, and some have no escape for a line end."""
_PLAIN_VALUE: Final = re.compile(r"[\w@%+=:,./~-]+", re.ASCII)


def printable(text: str) -> str:
    """Remove what a terminal would obey instead of showing it."""
    return _CONTROL.sub("", text)


def printable_json(text: str) -> str:
    """The same JSON with control codes escaped, so that programs get them and terminals do not."""
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def quote_word(text: str | PurePath) -> str:
    """One word of a shell command."""
    return shlex.quote(str(text))


def toml_value(value: str | int | bool) -> str:
    """A TOML value. It is JSON, except that TOML has no surrogate pairs, and forbids a bare DEL."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def unit_path(path: str | PurePath) -> str:
    """A path for a systemd unit, to be put between quotes. Raises BadArgument if no unit can name it."""
    if found := _NOT_IN_UNITS.search(str(path)):
        raise BadArgument(f"a systemd unit cannot name {str(path)!r}, which contains {found[0]!r}; use another path")
    return str(path).replace("%", "%%")


def unit_pattern(path: PurePath) -> str:
    """As `unit_path`, for `EnvironmentFile=`, which takes no quotes and expands wildcards."""
    return glob.escape(unit_path(path))


def environment_file_value(text: str) -> str:
    """A value as systemd.exec(5) reads it from an EnvironmentFile."""
    return text if _PLAIN_VALUE.fullmatch(text) else '"' + re.sub(r'(["\\`$])', r"\\\1", text) + '"'
