"""The kernel's table of mounts, and tables with the same escapes, such as fstab(5).

Only a space, a tab, a line feed and a backslash are escaped. Every other character can be part of a name, also those at
which Python would split text.
"""

import os
import re
from typing import Final, NamedTuple

_ESCAPED: Final = re.compile(rb"\\([0-3][0-7]{2})")
_FIELD: Final = re.compile(rb"[^ \t]+")
_OPTIONAL_FIELDS_AT: Final = 6


class Mount(NamedTuple):
    """`root` is the folder of the file system that appears at `point`. `options` are the file system's."""

    device: str
    root: str
    point: str
    kind: str
    server: str
    options: str


def parse_mountinfo(content: bytes) -> list[Mount]:
    """The mounts in /proc/PID/mountinfo, without lines that have another format."""
    mounts = []
    for line in content.split(b"\n"):
        # A server may be empty, so each space is a separator.
        fields = line.split(b" ")
        if b"-" not in fields[_OPTIONAL_FIELDS_AT:]:
            continue
        wanted = fields[2:5] + fields[fields.index(b"-", _OPTIONAL_FIELDS_AT) + 1 :][:3]
        if len(wanted) == len(Mount._fields):
            mounts.append(Mount._make(map(_unescaped, wanted)))
    return mounts


def parse_table(content: bytes) -> list[list[str]]:
    """The fields of each line of fstab(5) or /proc/mounts, without comments."""
    lines = (_FIELD.findall(line) for line in content.split(b"\n"))
    return [list(map(_unescaped, fields)) for fields in lines if fields and not fields[0].startswith(b"#")]


def _unescaped(field: bytes) -> str:
    return os.fsdecode(_ESCAPED.sub(lambda found: bytes([int(found[1], 8)]), field))
