"""Describes one `weft run`, for `weft top` and the dashboard."""

import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from weft.api.regions import JOB_COMMAND_LENGTH_MAX, JobUse
from weft.jobs.diagnostics.refetches import count_refetches
from weft.jobs.supervision.use import Use

_MODULE: Final = re.compile(r"[A-Za-z_][\w.]*")


def command_line(command: Sequence[str]) -> str:
    """The program and its script as one printable line of bounded length. Any other argument may be a password."""
    line = shlex.join([Path(command[0]).name, *_script(command)])
    # Names may hold newlines, escape sequences, and bytes that are not UTF-8.
    line = "".join(one if one.isprintable() else " " for one in line[: JOB_COMMAND_LENGTH_MAX + 1])
    return line if len(line) <= JOB_COMMAND_LENGTH_MAX else f"{line[: JOB_COMMAND_LENGTH_MAX - 1]}…"


def _script(command: Sequence[str]) -> Sequence[str]:
    """The first argument that is no option, if it is a file or Python's module."""
    for index, argument in enumerate(command[1:], 1):
        if argument.startswith("-"):
            continue
        if command[index - 1] == "-m" and Path(command[0]).name.startswith("python") and _MODULE.fullmatch(argument):
            return ["-m", argument]
        return [Path(argument).name] if os.path.isfile(argument) else []  # noqa: PTH113 - false for a name that is too long.
    return []


def job_use(name: str, command: str, budget_bytes: int, use: Use, stalled: float) -> JobUse:
    """The job's row, from the pager's last report."""
    return JobUse(
        name=name,
        command=command,
        budget_bytes=budget_bytes,
        local_bytes=use.here_bytes,
        compressed_bytes=use.compressed_bytes,
        remote_bytes=use.away_bytes,
        disk_bytes=use.disk_bytes,
        fetches_per_page=round(count_refetches(use.restored_pages, use.peak_bytes), 1),
        stalled=round(stalled, 2),
    )
