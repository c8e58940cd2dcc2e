"""Prints the messages of a job that is running."""

from contextlib import suppress

import click


def warn(message: str) -> None:
    """Print a message. A standard error that is closed or full must not stop the job."""
    with suppress(OSError):
        click.echo(f"weft: {message}", err=True)
