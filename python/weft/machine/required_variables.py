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
from weft.config.chain import is_member
from weft.config.layers import read_layer_settings
from weft.config.used_journals import last_used_shared_journal
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind, parse_journal
from weft.runtime.command_failed import CommandFailed


def check_required_variables(env: Mapping[str, str], directory: Path) -> None:
    """For a machine whose coordinator has run before. Raises CommandFailed."""
    missing = []
    if config.find_secret(env, directory) is None:
        missing.append("WEFT_SECRET")
    if not (config.text_of(env, "WEFT_JOURNAL") or is_member(env, directory)) and last_used_shared_journal(directory):
        missing.append("WEFT_JOURNAL")
    if missing:
        raise CommandFailed(
            f"this machine's coordinator needs {' and '.join(missing)}, which `weft up` does not save; set the same "
            "variables as at its last start, or run `weft down --forget` first to create a new cluster"
        )


def check_existing_cluster(env: Mapping[str, str], directory: Path, flag: str, *, is_service: bool) -> None:
    """Raise CommandFailed if `weft up` with this flag, which is meant for an existing cluster, could create one.

    A service has the flag also at its first start, when its journal may be new.
    """
    if (settings := config.read_machine(directory)) is None:
        raise CommandFailed(
            f"{directory} has no cluster settings, so this would create a new one; if they are on another disk, mount "
            f"it first, and if Weft runs as another user, run this as that user; otherwise run `weft up` without {flag}"
        )
    if settings.coordinator is not None or is_service or read_layer_settings(env).primary is not None:
        return
    check_required_variables(env, directory)
    if is_member(env, directory):
        return
    location = parse_journal(config.text_of(env, "WEFT_JOURNAL") or "sqlite", "WEFT_JOURNAL")
    trace = f"{location.kind}-{location.name}.tail" if location.is_shared else "journal.sqlite"
    if location.kind is not JournalKind.MEMORY and not (directory / trace).exists():
        raise CommandFailed(
            f"{directory} has no {trace}, so this could create a new cluster; set WEFT_JOURNAL as at the last start, "
            f"or restore that file; otherwise run `weft up` without {flag}"
        )


def variables_of(pid: int) -> dict[str, str]:
    """The environment with which a process was started. Raises OSError."""
    variables = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
    return {name: value for name, _, value in (variable.partition("=") for variable in variables) if name}


def is_same_journal(first: str, second: str) -> bool:
    """Whether two values of WEFT_JOURNAL name one shared journal, whatever their logins and options."""
    try:
        one, other = (parse_journal(text, "WEFT_JOURNAL") for text in (first, second))
    except Misconfigured:
        return False
    return one.is_shared and (one.shown, one.name) == (other.shown, other.name)


def warn_of_unapplied_journal(env: Mapping[str, str], pid: int, *, restarts: bool) -> None:
    """Warn if the `weft up` that runs as this process was started with another journal than `env` names."""
    with suppress(OSError):
        wanted, used = (config.text_of(one, "WEFT_JOURNAL") for one in (env, variables_of(pid)))
        if wanted in ("", used):
            return
        if not is_same_journal(wanted, used):
            click.echo(
                "weft: this WEFT_JOURNAL is not in use, because Weft was started without it; run `weft down`, then "
                "`weft up`. An empty journal starts a new cluster, without the existing regions and objects",
                err=True,
            )
        elif not restarts:
            click.echo(
                "weft: Weft was started with another login or options for this journal; `weft up --restart` applies "
                "those of WEFT_JOURNAL",
                err=True,
            )
