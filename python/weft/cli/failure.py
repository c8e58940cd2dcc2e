"""Turns Weft's errors and warnings into the messages of a command."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import click

from weft.model.errors import Misconfigured, RegionNotFound, Unreachable, WeftError
from weft.runtime.command_failed import CommandFailed


@contextmanager
def failures_as_sentences() -> Iterator[None]:
    """Convert expected errors to one printed sentence. Defects keep their traceback."""
    try:
        yield
    except RegionNotFound as error:
        named = f" {error.region}" if "region" in error.facts else " of that name"
        raise CommandFailed(f"there is no region{named}; `weft region list` shows the existing ones") from error
    except WeftError as error:
        raise CommandFailed(_coordinator_elsewhere(error) or one_sentence(str(error))) from error


def _coordinator_elsewhere(error: WeftError) -> str | None:
    """What to do if another machine's coordinator, which this one has joined, does not answer."""
    from weft import config  # Not at the top: `weft node` and `weft coordinator` would load it just before their exec.

    url = error.facts.get("url")
    if not isinstance(error, Unreachable) or not error.message.startswith("cannot reach the coordinator"):
        return None
    try:
        machine = config.read_machine(config.data_directory(os.environ))
    except Misconfigured:
        return None
    if machine is None or machine.coordinator != url:
        return None
    return (
        f"cannot reach the coordinator at {url}. Is `weft up` running there? If its address has changed, run `weft "
        "join` there, then run the printed command here; this machine's memory is preserved"
    )


def show_warning(message: Warning | str, *_: object, **__: object) -> None:
    """Print a warning like an error. Replaces `warnings.showwarning`, which also prints a line of Weft's source."""
    click.echo(f"weft: {message}", err=True)


def one_sentence(text: str) -> str:
    """Join the text into one line."""
    return " ".join(text.split())
