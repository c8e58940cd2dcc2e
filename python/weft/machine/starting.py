"""Starts the daemon in the background, and checks that this is the cluster that the user has meant."""

import json
import os
import subprocess
import sys
import warnings
from pathlib import Path

import click

from weft import config
from weft.machine.background import LOG_FILE, stop_running
from weft.machine.discovery import OtherClusters
from weft.machine.own_scope import in_own_scope
from weft.model.keyring import serial_of
from weft.runtime.command_failed import CommandFailed
from weft.runtime.readable import is_readable

_NOTICE_S = 15.0
"""A start that takes longer is reported, as when a long log is replayed or restored."""


def warn_of_first_start(directory: Path, *, begins: bool) -> None:
    """Warn if an existing cluster was probably meant, or if the data directory is lost with this container."""
    if begins and (advice := config.advice_for_second_user(os.environ)) is not None:
        click.echo(f"weft: this starts a second cluster, which you may not want. {advice}", err=True)
    if begins and serial_of(config.find_secret(os.environ) or b"") and not config.text_of(os.environ, "WEFT_JOURNAL"):
        click.echo(
            "weft: this secret is that of an existing cluster, and this starts another coordinator with its own log; "
            "to join that cluster instead, run `weft up --join`",
            err=True,
        )
    if config.ends_with_container(directory):
        click.echo(
            f"weft: {directory} is lost when this container exits, and the next one would create a new cluster: mount "
            "a volume there",
            err=True,
        )


def refuse_copy(others: OtherClusters, directory: Path) -> None:
    """End this machine's part again if its cluster's coordinator runs on another one. Raises CommandFailed."""
    try:
        others.refuse_copy(config.find_secret(os.environ, directory))
    except CommandFailed:
        stop_running(directory, lambda _: None)
        raise


def pass_on(line: str) -> None:
    """Print a line of the log that is for people."""
    if line.startswith(("weft node: ", "weft up: ")):
        click.echo(line)


def start_in_background(directory: Path) -> None:
    """Start `weft up --foreground` without this terminal, and wait until it is ready. Raises CommandFailed."""
    scope = in_own_scope()
    reading, writing = os.pipe()
    arguments = ("up", "--foreground", "--ready-fd", str(writing))
    with open(reading, "rb") as ready:  # noqa: PTH123 - it is a descriptor.
        try:
            # The process is meant to outlive this one, so Python's warning that it is still running is wrong.
            with warnings.catch_warnings(action="ignore", category=ResourceWarning):
                subprocess.Popen(  # noqa: S603 - this Python and this program
                    [*scope, sys.executable, "-P", "-m", "weft.cli", *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    pass_fds=(writing,),
                    start_new_session=True,
                    cwd="/",
                    env=config.with_whole_paths(os.environ),
                )
        finally:
            os.close(writing)
        if not is_readable(ready, _NOTICE_S):
            click.echo(f"weft: still starting; {directory / LOG_FILE} shows the progress", err=True)
        # The pipe closes when that process ends, and every wait in it has a deadline.
        while (answer := ready.readline()).startswith(b"["):
            click.echo(f"weft: {json.loads(answer)[0]}", err=True)
    if not answer:
        raise CommandFailed(f"weft exited during startup; see {directory / LOG_FILE}")
    if (reason := json.loads(answer)) is not None:
        raise CommandFailed(reason)
