"""Escapes users' text for the commands that Weft prints, and for the files that it writes for other programs.

Terminals have `weft.cli.clean_text`, and the paths and headers of requests `weft.coordinator_client.call`.
"""

import glob
import json
import re
import shlex
from pathlib import PurePath
from typing import Final

from weft.model.errors import BadArgument

_NOT_IN_UNITS: Final = re.compile(r'["\\\x00-\x1f\x7f-\x9f\ud800-\udfff]')
"""systemd's directives differ in how they read quotes and backslashes, and some have no escape for a line end."""
_PLAIN_VALUE: Final = re.compile(r"[\w@%+=:,./~-]+", re.ASCII)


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
