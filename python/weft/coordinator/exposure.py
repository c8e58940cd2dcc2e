"""Refuses to serve other machines without encryption, or with credentials that they could guess."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from weft.config import CoordinatorSettings, is_encrypted, is_loopback, read_token_file, store_encryption
from weft.config.encryption import choose_encryption, given_encryption, has_setting, is_turned_off
from weft.config.machine import replace_private_file, service_user
from weft.ledger.journal.sqlite import FILE_NAME, is_marked_encrypted
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind
from weft.runtime.native_core import describe_missing_core, has_core
from weft.runtime.telemetry import Log

CREDENTIAL_LENGTH_MIN: Final = 16
"""Anyone who can connect can test guesses of the secret offline. So many random characters have about 100 bits."""
_LONG_CREDENTIALS: Final = "long-credentials"
"""An empty file in the directory where a cluster began. Clusters of 0.5.0 lack it, and may keep short credentials."""


def restore_encryption(settings: CoordinatorSettings, log: Log) -> None:
    """Store the setting again if an encrypted cluster's journal was restored without it. Raises `Misconfigured`.

    Otherwise the directory would look like that of an unencrypted cluster of 0.5.0, which has no setting.
    """
    directory = settings.data_dir
    if settings.journal.kind is JournalKind.MEMORY or has_setting(directory):
        return
    if any(map(is_marked_encrypted, [directory / FILE_NAME, *directory.glob(f"chain/*/cache/{FILE_NAME}")])):
        store_encryption(directory, settings.secret, is_on=True)
        log.info("the file `encryption` was missing, and was restored from the journal: the cluster is encrypted")


def set_up_encryption(env: Mapping[str, str], settings: CoordinatorSettings, log: Log) -> None:
    """Store whether the cluster is encrypted. Raises `Misconfigured` if that needs the Rust core, which is missing."""
    secret, directory = settings.secret, settings.data_dir
    if not has_core():
        if is_encrypted(env, secret, directory):
            raise Misconfigured(describe_missing_core("an encrypted cluster"), variable="WEFT_ENCRYPTION")
        if not is_loopback(settings.host) and not is_turned_off(env, secret, directory):
            raise Misconfigured(
                describe_missing_core(f"encrypting the traffic to {settings.host}")
                + ". Otherwise listen on 127.0.0.1, or set WEFT_ENCRYPTION=off",
                variable="WEFT_ENCRYPTION",
            )
    # A cluster in memory has no next start to store the variable for, and that of `weft job` has no directory.
    if settings.journal.kind is not JournalKind.MEMORY or given_encryption(env) is None:
        choose_encryption(env, secret, directory, can_encrypt=has_core())
    if not (
        is_loopback(settings.host) or is_encrypted(env, secret, directory) or is_turned_off(env, secret, directory)
    ):
        log.warning("this cluster is not encrypted; `weft encryption on` encrypts it, and keeps its data")


def check_credentials(settings: CoordinatorSettings, *, is_new: bool) -> None:
    """Raise `Misconfigured` if other machines could guess a credential, unless the cluster is one of 0.5.0."""
    is_stored = settings.journal.kind is not JournalKind.MEMORY
    if not is_loopback(settings.host) and (is_new or needs_long_credentials(settings.data_dir)):
        in_file = () if settings.token_file is None else read_token_file(settings.token_file)
        check_lengths(settings.secret, (*settings.tokens, *in_file), is_new=is_new)
    if is_new and is_stored:
        require_long_credentials(settings.data_dir)


def require_long_credentials(directory: Path) -> None:
    """Record that the directory's cluster is new, for its later starts. Raises `Misconfigured`."""
    replace_private_file(directory / _LONG_CREDENTIALS, b"", owner=service_user(directory))


def needs_long_credentials(directory: Path) -> bool:
    """Whether `require_long_credentials` was called for it."""
    return (directory / _LONG_CREDENTIALS).exists()


def check_lengths(secret: bytes, tokens: tuple[str, ...] = (), *, is_new: bool) -> None:
    """Raise `Misconfigured` if the secret or a token is too short for a cluster that other machines reach."""
    generate = "generate one with `openssl rand -hex 32`"
    # The log is signed with the secret, so another one cannot simply take its place.
    rotate = "start the coordinator on 127.0.0.1, and replace the secret with `weft secret rotate`"
    for variable, length, remedy in (
        ("WEFT_SECRET", len(secret), generate if is_new else rotate),
        *(("WEFT_TOKENS", len(token), generate) for token in tokens),
    ):
        if length < CREDENTIAL_LENGTH_MIN:
            raise Misconfigured(
                f"{variable} has fewer than {CREDENTIAL_LENGTH_MIN} characters, so others on the network could guess "
                f"it; {remedy}",
                variable=variable,
            )
