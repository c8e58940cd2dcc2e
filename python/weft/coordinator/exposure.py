"""Refuses to serve other machines without encryption, or with credentials that they could guess."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from weft.config import CoordinatorSettings, is_encrypted, is_loopback, read_token_file, store_encryption
from weft.config.credentials import CREDENTIAL_LENGTH_MIN
from weft.config.encryption import choose_encryption, given_encryption, has_setting, is_turned_off
from weft.config.machine import replace_private_file, service_user
from weft.ledger.journal.sqlite import FILE_NAME, is_marked_encrypted
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind
from weft.runtime.native_core import describe_missing_core, has_core
from weft.runtime.telemetry import Log

_GENERATE: Final = "generate one with `openssl rand -hex 32`"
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


def check_credentials(settings: CoordinatorSettings, *, is_new: bool, is_member: bool) -> None:
    """Raise `Misconfigured` if other machines could guess a credential, unless the cluster is one of 0.5.0.

    A chain's member cannot tell when its cluster began, so its tokens are always checked.
    """
    if is_member and not is_loopback(settings.host):
        _check_tokens(settings)
    is_stored = settings.journal.kind is not JournalKind.MEMORY
    if not is_loopback(settings.host) and (is_new or needs_long_credentials(settings.data_dir)):
        check_lengths(settings, is_new=is_new)
    if is_new and is_stored:
        require_long_credentials(settings.data_dir)


def require_long_credentials(directory: Path) -> None:
    """Record that the directory's cluster is new, for its later starts. Raises `Misconfigured`."""
    replace_private_file(directory / _LONG_CREDENTIALS, b"", owner=service_user(directory))


def needs_long_credentials(directory: Path) -> bool:
    """Whether `require_long_credentials` was called for it."""
    return (directory / _LONG_CREDENTIALS).exists()


def check_lengths(settings: CoordinatorSettings, *, is_new: bool) -> None:
    """Raise `Misconfigured` if the secret or a token is too short for a cluster that other machines reach."""
    # The log is signed with the secret, so another one cannot simply take its place.
    rotate = "start the coordinator on 127.0.0.1, and replace the secret with `weft secret rotate`"
    _check_length("WEFT_SECRET", len(settings.secret), _GENERATE if is_new else rotate)
    _check_tokens(settings)


def _check_tokens(settings: CoordinatorSettings) -> None:
    in_file = () if settings.token_file is None else read_token_file(settings.token_file)
    for token in (*settings.tokens, *in_file):
        _check_length("WEFT_TOKENS", len(token), _GENERATE)


def _check_length(variable: str, length: int, remedy: str) -> None:
    if length < CREDENTIAL_LENGTH_MIN:
        raise Misconfigured(
            f"{variable} has fewer than {CREDENTIAL_LENGTH_MIN} characters, so others on the network could guess it; "
            f"{remedy}",
            variable=variable,
        )
