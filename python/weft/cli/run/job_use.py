"""Sums up the processes of one `weft run`, for `weft top` and the dashboard."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

from weft.client import JOB_COMMAND_LENGTH_MAX, JobUse


def command_line(command: Sequence[str]) -> str:
    """The command as one printable line of bounded length, without the program's directory."""
    line = shlex.join([Path(command[0]).name, *command[1:]])
    # Arguments may hold newlines, escape sequences, and bytes that are not UTF-8.
    line = "".join(one if one.isprintable() else " " for one in line[: JOB_COMMAND_LENGTH_MAX + 1])
    return line if len(line) <= JOB_COMMAND_LENGTH_MAX else f"{line[: JOB_COMMAND_LENGTH_MAX - 1]}…"


def job_use(name: str, command: str, budget_bytes: int, uses: Sequence[Mapping[str, int]], stalled: float) -> JobUse:
    """The job's row, from the last report of each process."""
    return JobUse(
        name=name,
        command=command,
        budget_bytes=budget_bytes,
        local_bytes=sum(use.get("here_bytes", 0) for use in uses),
        compressed_bytes=sum(use.get("compressed_bytes", 0) for use in uses),
        remote_bytes=sum(use.get("away_bytes", 0) for use in uses),
        stalled=round(stalled, 2),
    )
