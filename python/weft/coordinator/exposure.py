"""Refuses to serve other machines without encryption, or with credentials that they could guess."""

from collections.abc import Mapping
from typing import Final

from weft.config import CoordinatorSettings, is_encrypted, is_loopback, store_encryption
from weft.config.encryption import choose_encryption, given_encryption, has_setting, is_turned_off
from weft.ledger.journal.sqlite import FILE_NAME, is_marked_encrypted
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind
from weft.runtime.native_core import describe_missing_core, has_core
from weft.runtime.telemetry import Log

CREDENTIAL_LENGTH_MIN: Final = 16
"""Anyone who can connect can test guesses of the secret offline. So many random characters have about 100 bits."""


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
    # A cluster in memory has no next start to store the variable for. The directory of `weft job` is all users' /tmp.
    if settings.journal.kind is not JournalKind.MEMORY or given_encryption(env) is None:
        choose_encryption(env, secret, directory, can_encrypt=has_core())
    if not (
        is_loopback(settings.host) or is_encrypted(env, secret, directory) or is_turned_off(env, secret, directory)
    ):
        log.warning("this cluster is not encrypted; `weft encryption on` encrypts it, and keeps its data")


def check_new_credentials(secret: bytes, tokens: tuple[str, ...] = ()) -> None:
    """Raise `Misconfigured` if a new cluster that other machines reach would have a short secret or token."""
    lengths = [("WEFT_SECRET", len(secret)), *(("WEFT_TOKENS", len(token)) for token in tokens)]
    for variable, length in lengths:
        if length < CREDENTIAL_LENGTH_MIN:
            raise Misconfigured(
                f"{variable} has fewer than {CREDENTIAL_LENGTH_MIN} characters, so others on the network could guess "
                "it; generate one with `openssl rand -hex 32`",
                variable=variable,
            )
