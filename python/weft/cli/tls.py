"""`weft tls`: creates a cluster's certificates without another tool."""

import os
import time
from pathlib import Path

import click

from weft.cli.failure import failures_as_sentences
from weft.cli.paths import FilePath
from weft.config.secret_files import FILE_BYTES_MAX
from weft.dataplane.tls import issue_certificate, make_authority
from weft.model.errors import BadArgument
from weft.model.escaping import quote_word
from weft.model.ids import parse_node_id
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_regular

AUTHORITY_DAYS = 3650
CERTIFICATE_DAYS = 365
_DAY_S = 86_400
_DAYS_MAX = 36_500


@click.group(name="tls")
def tls() -> None:
    """Create TLS certificates to encrypt traffic between machines."""


@tls.command()
@click.argument("directory", type=FilePath(file_okay=False))
@click.option(
    "--days", type=click.IntRange(1, _DAYS_MAX), default=AUTHORITY_DAYS, show_default=True, help="Validity in days."
)
def init(directory: Path, days: int) -> None:
    """Create the cluster's CA in DIRECTORY: ca.pem for every machine, and ca.key, which you keep secret."""
    with failures_as_sentences():
        certificate, key = make_authority(now_s=int(time.time()), lasts_s=days * _DAY_S)
        _write_new(directory, {"ca.key": key, "ca.pem": certificate})
    click.echo(f"The CA is in {directory}. Next, for each machine: weft tls issue {quote_word(directory)} NAME")


@tls.command()
@click.argument("directory", type=FilePath(file_okay=False, exists=True))
@click.argument("name")
@click.argument("others", nargs=-1, metavar="[NAME]...")
@click.option(
    "--days", type=click.IntRange(1, _DAYS_MAX), default=CERTIFICATE_DAYS, show_default=True, help="Validity in days."
)
def issue(directory: Path, name: str, others: tuple[str, ...], days: int) -> None:
    """Create a machine's certificate. NAME is its node's name; pass several names if it runs several nodes."""
    with failures_as_sentences():
        names = tuple(str(parse_node_id(each, "NAME")) for each in (name, *others))
        authority = directory / "ca.key"
        try:
            authority_key = decode_text(read_regular(authority, FILE_BYTES_MAX))
        except OSError as error:
            raise BadArgument(
                f"cannot read {authority}: {error.strerror}; create the CA with `weft tls init {quote_word(directory)}`"
            ) from error
        except ValueError as error:
            raise BadArgument(f"{authority} is not a key: {error}") from error
        certificate, key = issue_certificate(authority_key, names, now_s=int(time.time()), lasts_s=days * _DAY_S)
        _write_new(directory, {f"{name}.key": key, f"{name}.pem": certificate})
    here = quote_word(directory.absolute())
    click.echo(
        f"Copy ca.pem, {name}.pem and {name}.key from {directory} to the machine, and start everything there with"
    )
    click.echo(f"  WEFT_TLS_CA={here}/ca.pem WEFT_TLS_CERT={here}/{name}.pem WEFT_TLS_KEY={here}/{name}.key")
    click.echo("or with their paths on that machine. ca.key stays here.")


def _write_new(directory: Path, files: dict[str, str]) -> None:
    """Write new files, all or none; only this user can read keys."""
    made: list[Path] = []
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, content in files.items():
            path = directory / name
            mode = 0o600 if path.suffix == ".key" else 0o644
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
            made.append(path)
            with os.fdopen(descriptor, "w") as file:
                file.write(content)
    except OSError as error:
        for path in made:
            path.unlink(missing_ok=True)
        what = "it already exists; move it first" if isinstance(error, FileExistsError) else error.strerror
        raise BadArgument(f"cannot write {error.filename or directory}: {what}") from error
