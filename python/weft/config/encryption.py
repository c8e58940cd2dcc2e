"""Whether a cluster is encrypted, as far as this machine knows.

    WEFT_ENCRYPTION      on or off; without it, the file `encryption` in the data directory

On the coordinator's machine the file is the cluster's setting. Elsewhere it is a copy, so that a program never sends
its first request in clear text. It names the secret that it applies to, because a program may use another cluster too.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft.config.credentials import joined_directory
from weft.config.machine import replace_private_file, service_user
from weft.config.reading import text_of
from weft.config.values import is_set
from weft.model.errors import Misconfigured
from weft.model.keyring import cluster_of

ENCRYPTION_FILE: Final = "encryption"


def given_encryption(env: Mapping[str, str]) -> bool | None:
    """What WEFT_ENCRYPTION says, or None if it is not set. Raises `Misconfigured`."""
    return is_set(env, "WEFT_ENCRYPTION") if text_of(env, "WEFT_ENCRYPTION") else None


def is_encrypted(env: Mapping[str, str], secret: bytes, directory: Path | None = None) -> bool:
    """Whether the variable or the file says that the cluster with this secret is encrypted. Raises `Misconfigured`."""
    if (given := given_encryption(env)) is not None:
        return given
    try:
        path = (directory or joined_directory(env)) / ENCRYPTION_FILE
    except Misconfigured:
        return False  # A user without a home has no such file.
    try:
        return path.read_bytes().split() == _content(secret).split()
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        # The directory may be another user's, with the secret given in a variable.
        return False
    except OSError as error:
        raise Misconfigured(
            f"cannot read {path}: {error.strerror}; set WEFT_ENCRYPTION to on or off", variable="WEFT_DATA_DIR"
        ) from error


def store_encryption(directory: Path, secret: bytes, *, is_on: bool) -> None:
    """Replace the file. Raises `Misconfigured`."""
    if is_on:
        replace_private_file(directory / ENCRYPTION_FILE, _content(secret), owner=service_user(directory))
    else:
        with suppress(FileNotFoundError):
            (directory / ENCRYPTION_FILE).unlink()


def _content(secret: bytes) -> bytes:
    return f"on {cluster_of(secret).hex()}\n".encode()
