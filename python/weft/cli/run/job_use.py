"""Describes one `weft run`, for `weft top` and the dashboard."""

import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from weft.cli.run.supervision.use import Use
from weft.client import JOB_COMMAND_LENGTH_MAX, JobUse
from weft.model.url_redaction import redact

_SENSITIVE_NAME: Final = r"[\w.-]*(?:pass|passwd|password|secret|token|(?:api|access|secret|private)[_-]?key)"
_SECRET_OPTION: Final = re.compile(rf"--?{_SENSITIVE_NAME}", re.IGNORECASE)
_SECRET_VALUE: Final = re.compile(
    rf"""(?<![\w.-])(?P<name>{_SENSITIVE_NAME}=|--?{_SENSITIVE_NAME}\s+)(?:"[^"]*"?|'[^']*'?|\S+)""", re.IGNORECASE
)
_MASK: Final = "xxxxx"
"""Needs no shell quoting, unlike asterisks."""
_ARGUMENT_LENGTH_MAX: Final = 4096
"""Bounds the work of the patterns. It is far more than is shown, so that a long login is still recognized."""


def _masked(command: Sequence[str]) -> Iterator[str]:
    """The arguments without URL secrets and the values of options like `--password`, also inside `sh -c` scripts."""
    for previous, argument in pairwise(command[: JOB_COMMAND_LENGTH_MAX + 1]):
        name, equals, _ = (argument := argument[:_ARGUMENT_LENGTH_MAX]).partition("=")
        if _SECRET_OPTION.fullmatch(previous[:_ARGUMENT_LENGTH_MAX]):
            yield _MASK
        elif equals and _SECRET_OPTION.fullmatch(f"-{name}"):
            yield f"{name}={_MASK}"
        else:
            yield redact(_SECRET_VALUE.sub(rf"\g<name>{_MASK}", argument))


def command_line(command: Sequence[str]) -> str:
    """The command as one printable line of bounded length, without the program's directory or obvious secrets."""
    line = shlex.join([Path(command[0]).name, *_masked(command)])
    # Arguments may hold newlines, escape sequences, and bytes that are not UTF-8.
    line = "".join(one if one.isprintable() else " " for one in line[: JOB_COMMAND_LENGTH_MAX + 1])
    return line if len(line) <= JOB_COMMAND_LENGTH_MAX else f"{line[: JOB_COMMAND_LENGTH_MAX - 1]}…"


def job_use(name: str, command: str, budget_bytes: int, use: Use, stalled: float) -> JobUse:
    """The job's row, from the pager's last report."""
    return JobUse(
        name=name,
        command=command,
        budget_bytes=budget_bytes,
        local_bytes=use.here_bytes,
        compressed_bytes=use.compressed_bytes,
        remote_bytes=use.away_bytes,
        stalled=round(stalled, 2),
    )
