"""What `weft up` remembers about this machine, and how it joins another cluster.

Whatever was typed here before, a machine can join. If it had a cluster of its own, or took part in another one, those
files are set aside, so the next cluster never gets an old secret or log.
"""

import os
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import click
from msgspec import Struct, structs

from weft import config
from weft.client.cluster import connect as connect_to
from weft.config.addresses import check_host
from weft.config.chain import is_member
from weft.config.machine import parse_node_name
from weft.config.used_journals import has_used_journal, last_used_shared_journal
from weft.dataplane.encryption import requires_encryption
from weft.dataplane.network_interfaces import link_local_addresses
from weft.machine import earlier_cluster
from weft.machine.discovery import NoClusterYet, answers, find_cluster
from weft.machine.lock import lock_pid
from weft.machine.required_variables import check_required_variables
from weft.model.errors import Failed, Misconfigured, Unauthorized, WeftError
from weft.model.sizes import parse_size
from weft.runtime.command_failed import CommandFailed

_JOURNAL = "journal.sqlite"
_HEAD_S = 600.0
"""How long `--foreground --join` waits for the first machine, which a scheduler may start minutes later."""
_TRY_S = 1.0
_NOT_HERE = "--no-encryption applies only to the coordinator's machine; the others follow its setting"


class Flags(Struct, frozen=True, kw_only=True):
    """The flags of `weft up` that say how this machine takes part. None means: as before."""

    invitation: str | None = None
    lend: str | None = None
    name: str | None = None
    host: str | None = None
    port: int | None = None
    no_encryption: bool = False

    @property
    def has_only_invitation(self) -> bool:
        """Whether no flag changes how this machine takes part."""
        return self == Flags(invitation=self.invitation)


def parse_flags(flags: Flags) -> config.Invitation | None:
    """Check the flags, and return the cluster to join, if any.

    Asks for it if the text is `-`, and looks for it on the local network if the text has no address.
    """
    if flags.lend is not None and flags.lend != "auto":
        parse_size(flags.lend)
    if flags.name:
        parse_node_name(flags.name)
    if flags.host:
        check_host(flags.host, "--host")
    if flags.invitation is None:
        return None
    if flags.port is not None:
        raise click.UsageError("--port is for a coordinator on this machine; use SECRET@HOST:PORT after --join")
    if flags.no_encryption:
        raise click.UsageError(_NOT_HERE)
    text = config.clean_invitation(_prompt() if flags.invitation == "-" else flags.invitation)
    if text and "@" not in text and config.is_discovery_on(os.environ):
        return find_cluster(_current(config.parse_secret(text)))
    invited = config.parse_invitation(text)
    return _with_interface(config.Invitation(invited.url, _current(invited.secret)))


def _current(secret: str) -> str:
    """The successor that this machine has received, if any. A container restarts with its original command."""
    return config.read_keyring(config.data_directory(os.environ), secret.encode()).current.decode()


def _with_interface(invited: config.Invitation) -> config.Invitation:
    """Add to a link-local address the interface of this machine on which the coordinator answers."""
    host = urlsplit(invited.url).hostname or ""
    if not host.startswith("fe80:") or "%" in host:
        return invited
    urls = [invited.url.replace("]", f"%{name}]", 1) for name, _ in link_local_addresses()]
    if (url := next((url for url in urls if answers(url, _TRY_S, invited.secret)), None)) is None:
        raise NoClusterYet(
            f"no coordinator responds at the link-local address {host} on any interface of this machine; check that "
            "the cable is connected, and that `weft up` runs there"
        )
    return config.Invitation(url, invited.secret)


def _prompt() -> str:
    """The invitation from a pipe or a file, or else from the terminal, which does not show it."""
    if sys.stdin is not None and not sys.stdin.isatty():
        return sys.stdin.readline().strip()
    return str(click.prompt("SECRET@HOST", hide_input=True, err=True))


def await_cluster(flags: Flags) -> config.Invitation | None:
    """As `parse_flags`, and wait for a cluster that is not there yet. Job scripts start all machines at once."""
    if flags.invitation == "-":
        flags = structs.replace(flags, invitation=_prompt())  # Standard input can be read only once.
    ends_s, invited, has_said = time.monotonic() + _HEAD_S, None, False
    while True:
        try:
            invited = invited or parse_flags(flags)
            if invited is not None and not is_here(config.data_directory(os.environ), invited):
                check_invitation(invited)
            return invited
        except (NoClusterYet, Misconfigured) as error:
            # The name of a pod or a cloud machine gets its address only when that runs.
            is_unresolved = isinstance(error.__cause__, socket.gaierror)
            if time.monotonic() >= ends_s or not (isinstance(error, NoClusterYet) or is_unresolved):
                raise
            if not has_said:
                click.echo(f"weft: waiting up to {_HEAD_S / 60:.0f} minutes for the cluster: {error.message}", err=True)
            has_said = True
            time.sleep(1)


def is_here(directory: Path, invited: config.Invitation) -> bool:
    """Whether this machine takes part in that cluster already, or has its coordinator."""
    settings = config.read_machine(directory)
    if settings is None or config.find_secret(os.environ, directory) != invited.secret.encode():
        return False
    if settings.coordinator is not None:
        return settings.coordinator == invited.url
    if is_member(os.environ, directory):
        return True
    if last_used_shared_journal(directory) and (_shares_journal() or lock_pid(directory) is not None):
        return True  # It is one of several coordinators, and stays one.
    address = urlsplit(invited.url)
    with suppress(Misconfigured):
        return address.port == settings.port and config.is_own_address(
            config.resolve_host(address.hostname or "", "--join")
        )
    return False


def changes_settings(directory: Path, flags: Flags) -> bool:
    """Whether the flags ask for anything else than what this machine remembers."""
    before = config.read_machine(directory)
    if before is None:
        return True
    secret = config.find_secret(os.environ, directory)
    if flags.no_encryption and secret is not None and config.is_encrypted({}, secret, directory):
        return True
    return _merge(before, flags, None) != before


def has_own_log(directory: Path) -> bool:
    """Whether this machine's coordinator is the only one that writes its log."""
    if is_member(os.environ, directory):
        return False
    return (directory / _JOURNAL).exists() and not _shares_journal() and not config.text_of(os.environ, "WEFT_PEERS")


def _shares_journal() -> bool:
    return "://" in config.text_of(os.environ, "WEFT_JOURNAL")


def follow_coordinator(directory: Path, invited: config.Invitation) -> bool:
    """Remember another address of the coordinator that this machine has joined, for the node that runs.

    Returns False if that is another cluster. Raises CommandFailed if nothing answers there.
    """
    settings = config.read_machine(directory)
    if settings is None or settings.coordinator is None:
        return False
    if config.find_secret(os.environ, directory) != invited.secret.encode():
        return False
    check_invitation(invited)
    config.store_machine(directory, structs.replace(settings, coordinator=invited.url))
    return True


def check_invitation(invited: config.Invitation) -> None:
    """Raise CommandFailed if the coordinator cannot be reached or has another secret.

    Raises `Misconfigured` if its host has no address.
    """
    if config.is_secret_given(os.environ) and config.find_secret(os.environ) != invited.secret.encode():
        raise CommandFailed(
            "WEFT_SECRET or WEFT_SECRET_FILE is set to another cluster's secret; unset it, and join again"
        )
    config.resolve_host(urlsplit(invited.url).hostname or "", "--join")
    with connect_to(invited.url, secret=invited.secret, timeout=5.0) as cluster:
        try:
            cluster.capacity()
        except Unauthorized as error:
            raise CommandFailed(
                f"the coordinator at {invited.url} has a different secret; `weft join` there prints the correct command"
                + ("" if invited.url.startswith("https:") else ". If that is a TLS proxy, use SECRET@https://HOST")
            ) from error
        except WeftError as error:
            # A proxy's own answer, such as a redirect or a login page, has no code of Weft's.
            if type(error) is Failed:
                raise CommandFailed(
                    f"cannot join at {invited.url}: {error.message}. If a proxy is in front of the coordinator, give "
                    "its full URL, as in SECRET@https://HOST/PATH; it must not require a login of its own"
                ) from error
            if not error.temporary:
                return  # It answers, and its cluster is only about to be founded.
            if not error.facts.get("is_silent"):
                raise NoClusterYet(f"cannot join at {invited.url}: {error.message}") from error
            raise NoClusterYet(
                f"cannot reach the coordinator at {invited.url}; is `weft up` running there, and is the port open in "
                "its firewall?"
            ) from error


@contextmanager
def remembered(directory: Path, flags: Flags, invited: config.Invitation | None) -> Iterator[config.MachineSettings]:
    """Store the flags over those of before, and join the cluster. If the block fails, everything is as it was."""
    before = config.read_machine(directory)
    if invited is not None and is_here(directory, invited):
        invited = None
    if invited is None and before is not None and before.coordinator is None and _has_used_secret(directory):
        check_required_variables(os.environ, directory)
    aside = None
    if invited is not None:
        check_invitation(invited)
        if _has_another_cluster(directory, before, invited):
            aside = earlier_cluster.set_aside(directory)
    had_secret = (directory / config.SECRET_FILE).exists()
    encryption, had_log = directory / config.ENCRYPTION_FILE, has_used_journal(directory)
    encryption_before = encryption.read_bytes() if encryption.exists() else None
    try:
        if invited is not None and not config.is_secret_given(os.environ):
            config.keep_secret(directory, invited.secret)
        settings = _merge(before or config.MachineSettings(), flags, invited)
        _choose_encryption(directory, flags, settings)
        config.store_machine(directory, settings)
        yield settings
    except BaseException:
        if lock_pid(directory) is not None:
            raise  # Another `weft up` was first, and these are its settings now.
        # The next `weft up` must repeat neither flags that do not work, nor the secret of a cluster it did not join.
        if aside is not None:
            earlier_cluster.bring_back(aside)
        else:
            config.store_machine(directory, before)
            if encryption_before is not None:
                config.replace_private_file(encryption, encryption_before)
            elif had_log or not _has_used_secret(directory):
                encryption.unlink(missing_ok=True)
            elif flags.no_encryption and (secret := config.find_secret(os.environ, directory)) is not None:
                config.store_encryption(directory, secret, is_on=True)  # The new log must not look like an earlier one.
            if not had_secret and (invited is not None or not _has_used_secret(directory)):
                (directory / config.SECRET_FILE).unlink(missing_ok=True)
        raise
    if aside is not None:
        click.echo(f"the previous cluster's files are kept in {aside}")
    elif (
        invited is not None
        and before is not None
        and before.coordinator is None
        and last_used_shared_journal(directory)
    ):
        click.echo("weft: this machine no longer runs a coordinator, because WEFT_JOURNAL is not set", err=True)


def _choose_encryption(directory: Path, flags: Flags, settings: config.MachineSettings) -> None:
    """Store what --no-encryption or a joined cluster has said. Otherwise the coordinator chooses at its start."""
    if settings.coordinator is not None:
        if flags.no_encryption:
            raise click.UsageError(_NOT_HERE)
        if (secret := config.find_secret(os.environ, directory)) is not None and requires_encryption(secret):
            config.store_encryption(directory, secret, is_on=True)
    elif flags.no_encryption:
        secret = config.find_secret(os.environ, directory) or config.create_secret(directory)
        config.store_encryption(directory, secret, is_on=False)


def _has_used_secret(directory: Path) -> bool:
    """Whether a coordinator got far enough to sign anything with the secret in this directory."""
    return any(path.name.startswith((_JOURNAL, "coordinator.lock")) for path in directory.glob("*"))


def _has_another_cluster(directory: Path, before: config.MachineSettings | None, invited: config.Invitation) -> bool:
    """Whether there are files of a cluster that began here, or that has another secret."""
    if (directory / _JOURNAL).exists() and (before is None or before.coordinator is None):
        return True
    secret = directory / config.SECRET_FILE
    return secret.exists() and config.find_secret({}, directory) != invited.secret.encode()


def _merge(before: config.MachineSettings, flags: Flags, invited: config.Invitation | None) -> config.MachineSettings:
    return config.MachineSettings(
        coordinator=before.coordinator if invited is None else invited.url,
        port=flags.port or before.port,
        lend=flags.lend or before.lend,
        name=flags.name or before.name,
        host=flags.host or before.host,
    )
