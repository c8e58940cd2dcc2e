"""Removes control codes from what commands print.

Programs choose the names of nodes, holders and regions, and a terminal obeys control codes in them: one name could
retitle the window, hide lines or type an answer. So everything that a command prints goes through `printable`: tables
in `weft.cli.output.console`, and all other text in the streams of `clean_streams`.
"""

import sys
from collections.abc import Iterable
from typing import Any, TextIO

import click

from weft.model.escaping import printable, printable_json


class _CleanStream:
    """A text stream that prints only printable text. rich writes its own control codes to the stream behind it."""

    def __init__(self, stream: TextIO) -> None:
        self.rich_proxied_file = stream

    def write(self, text: str) -> int:
        """Write the printable part of a text."""
        self.rich_proxied_file.write(printable(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        """Write several texts."""
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.rich_proxied_file, name)


def clean_streams() -> None:
    """Have this process print only printable text."""
    sys.stdout, sys.stderr = _CleanStream(sys.stdout), _CleanStream(sys.stderr)


def echo_json(text: bytes) -> None:
    """Print JSON, with control codes escaped."""
    click.echo(printable_json(text.decode()))
