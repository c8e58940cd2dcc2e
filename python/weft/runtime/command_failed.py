"""How commands fail: one sentence on standard error with the remedy, and exit status 1."""

import click

from weft.model.shortening import shortened
from weft.model.url_redaction import redact


class CommandFailed(click.ClickException):
    """A command failed; the message is shown to the user."""

    exit_code = 1

    def __init__(self, message: str) -> None:
        super().__init__(redact(shortened(message)))

    def show(self, file: object = None) -> None:  # noqa: ARG002 - click's signature
        """Print the message without decoration."""
        click.echo(f"weft: {self.message}", err=True)
