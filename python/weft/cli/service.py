"""`weft service`: installs, shows and removes the systemd service."""

import os

import click

from weft import config
from weft.cli.failure import failures_as_sentences
from weft.cli.up import up_options
from weft.machine.joining import Flags
from weft.machine.service import (
    install_service,
    remove_service,
    scope_flag,
    unit,
)


@click.group()
def service() -> None:
    """Run Weft on this machine as a systemd service."""


@service.command("install")
@up_options
def install(
    invitation: str | None, lend: str | None, name: str | None, host: str | None, port: int | None, no_encryption: bool
) -> None:
    """Install and start a systemd unit with this shell's settings. Takes the flags of `weft up`.

    If it fails to start, all changes are rolled back.
    """
    with failures_as_sentences():
        directory = config.data_directory(os.environ).absolute()
        flags = Flags(invitation=invitation, lend=lend, name=name, host=host, port=port, no_encryption=no_encryption)
        path = install_service(directory, flags)
    click.echo(f"{path} is running and starts at boot; see `systemctl{scope_flag()} status weft`")
    if os.geteuid():
        click.echo("To keep it running while you are logged out: loginctl enable-linger")


@service.command("remove")
def remove() -> None:
    """Stop the service and remove its unit and settings. The data is kept."""
    click.echo(f"removed {remove_service()}")


@service.command("show")
def show() -> None:
    """Print the unit that `install` writes."""
    with failures_as_sentences():
        click.echo(unit(config.data_directory(os.environ)), nl=False)
