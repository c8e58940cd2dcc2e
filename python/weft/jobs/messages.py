"""Prints the messages of `weft run`."""

import io
import sys

import click


def warn(message: str) -> None:
    """Print a message. A standard error that is closed or full must not stop the job."""
    try:
        click.echo(f"weft: {message}", err=True)
    except OSError:
        # Python would flush the stream again at its exit, and replace the job's status with 120.
        sys.stderr = io.StringIO()


def describe_outage(cause: str) -> str:
    """The warning for a job with a disk whose coordinator does not answer."""
    return f"the job uses the local disk until its cluster answers: {cause}"
