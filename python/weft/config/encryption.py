"""Whether a cluster is encrypted, as far as this machine knows.

    WEFT_ENCRYPTION      on or off; without it, the file `encryption` in the data directory

On the coordinator's machine the file is the cluster's setting. Elsewhere it is a copy, so that a program never sends
its first request in clear text. It names the secret that it applies to, because a program may use another cluster too.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from weft.config.credentials import joined_directory
from weft.config.machine import SETTINGS_BYTES_MAX, replace_private_file, service_user
from weft.config.reading import text_of
from weft.config.used_journals import has_used_journal
from weft.config.values import is_set
from weft.model.errors import Misconfigured
from weft.model.keyring import cluster_of
from weft.runtime.bounded_files import read_regular

ENCRYPTION_FILE: Final = "encryption"
_ON: Final = b"on"
_OFF: Final = b"off"
_DEFERRED: Final = b"deferred"
"""The coordinator could not encrypt, and served only its own machine. The first one that can turns it on."""


def given_encryption(env: Mapping[str, str]) -> bool | None:
    """What WEFT_ENCRYPTION says, or None if it is not set. Raises `Misconfigured`."""
    return is_set(env, "WEFT_ENCRYPTION") if text_of(env, "WEFT_ENCRYPTION") else None


def is_encrypted(env: Mapping[str, str], secret: bytes, directory: Path | None = None) -> bool:
    """Whether the variable or the file says that the cluster with this secret is encrypted. Raises `Misconfigured`."""
    if (given := given_encryption(env)) is not None:
        return given
    try:
        directory = directory or joined_directory(env)
    except Misconfigured:
        return False  # A user without a home has no such file.
    return _stored(directory) == _words(_ON, secret)


def is_turned_off(env: Mapping[str, str], secret: bytes, directory: Path) -> bool:
    """Whether an operator has asked for no encryption. Raises `Misconfigured`."""
    if (given := given_encryption(env)) is not None:
        return not given
    return _stored(directory) == _words(_OFF, secret)


def has_setting(directory: Path) -> bool:
    """Whether the file has a setting, for any cluster. Raises `Misconfigured`."""
    return bool(_stored(directory))


def choose_encryption(env: Mapping[str, str], secret: bytes, directory: Path, *, can_encrypt: bool) -> None:
    """Store a coordinator's setting, before it opens its journal. Raises `Misconfigured`.

    It is on unless it was turned off. A directory with a log and no setting has an unencrypted cluster of an earlier
    release, which stays as it is. A new directory may join such a cluster, and then adopts the writer's setting.
    """
    stored = _stored(directory)
    if stored in (_words(_ON, secret), _words(_OFF, secret)) or (not stored and has_used_journal(directory)):
        return
    if given_encryption(env) is False:
        _store(directory, _words(_OFF, secret))
    else:
        _store(directory, _words(_ON if can_encrypt else _DEFERRED, secret))


def store_encryption(directory: Path, secret: bytes, *, is_on: bool) -> None:
    """Replace the file. Raises `Misconfigured`."""
    _store(directory, _words(_ON if is_on else _OFF, secret))


@contextmanager
def restored_on_failure(directory: Path) -> Iterator[None]:
    """Undo the block's change of the setting if it raises."""
    before = _stored(directory)
    try:
        yield
    except BaseException:
        if before:
            _store(directory, before)
        else:
            (directory / ENCRYPTION_FILE).unlink(missing_ok=True)
        raise


def _store(directory: Path, words: list[bytes]) -> None:
    replace_private_file(directory / ENCRYPTION_FILE, b" ".join(words) + b"\n", owner=service_user(directory))


def _stored(directory: Path) -> list[bytes]:
    path = directory / ENCRYPTION_FILE
    try:
        return read_regular(path, SETTINGS_BYTES_MAX).split()
    except FileNotFoundError, NotADirectoryError, PermissionError:
        # The directory may be another user's, with the secret given in a variable.
        return []
    except OSError as error:
        raise Misconfigured(
            f"cannot read {path}: {error.strerror}; set WEFT_ENCRYPTION to on or off", variable="WEFT_DATA_DIR"
        ) from error


def _words(setting: bytes, secret: bytes) -> list[bytes]:
    return [setting, cluster_of(secret).hex().encode()]
