"""Checks the variables that identify a coordinator's cluster.

`weft up` saves its flags, but not WEFT_SECRET or WEFT_JOURNAL, whose values hold credentials. Without them, it would
create a new secret or a new log, and the other machines would lose their cluster.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import click

from weft import config
from weft.cli.failure import CommandFailed

_SHARED_TAILS = ("nats-*.tail", "postgres-*.tail")
_OWN_TAIL = "journal.sqlite.tail"


def check_required_variables(env: Mapping[str, str], directory: Path) -> None:
    """For a machine whose coordinator has run before. Raises CommandFailed."""
    missing = []
    if config.find_secret(env, directory) is None:
        missing.append("WEFT_SECRET")
    if not config.text_of(env, "WEFT_JOURNAL") and last_used_shared_journal(directory):
        missing.append("WEFT_JOURNAL")
    if missing:
        raise CommandFailed(
            f"this machine's coordinator needs {' and '.join(missing)}, which `weft up` does not save; set the same "
            "variables as at its last start, or run `weft down --forget` first to create a new cluster"
        )


def warn_of_unapplied_journal(env: Mapping[str, str], pid: int) -> None:
    """Warn if the `weft up` that runs as this process was started with another journal than `env` names."""
    with suppress(OSError):
        variables = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
        running = {name: value for name, _, value in (variable.partition("=") for variable in variables)}
        if config.text_of(env, "WEFT_JOURNAL") not in ("", config.text_of(running, "WEFT_JOURNAL")):
            click.echo(
                "weft: this WEFT_JOURNAL is not in use, because Weft was started without it; run `weft down`, then "
                "`weft up`. An empty journal starts a new cluster, without the existing regions and objects",
                err=True,
            )


def last_used_shared_journal(directory: Path) -> bool:
    """Whether this machine's coordinator last ran on PostgreSQL or NATS, which other coordinators can use too."""
    tails = [path for pattern in (*_SHARED_TAILS, _OWN_TAIL) for path in directory.glob(pattern)]
    return bool(tails) and max(tails, key=lambda path: path.stat().st_mtime_ns).name != _OWN_TAIL
