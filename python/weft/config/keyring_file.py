"""The keyring in the data directory, through which a rotated secret reaches every process of this machine.

The file exists from the first rotation on. It applies to a process whose secret it contains, wherever that secret came
from, so a stale WEFT_SECRET keeps working on a machine that has received its successor.
"""

import fcntl
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from weft.config.machine import replace_private_file, service_user
from weft.config.secret_files import read_file, read_text
from weft.model.errors import Misconfigured
from weft.model.keyring import Keyring, cluster_of, serial_of

SECRET_FILE: Final = "secret"  # noqa: S105 — the name of a file, not what is in it.
_VARIABLE: Final = "WEFT_DATA_DIR"
_LOCK_S: Final = 10.0
_LOCK_AGAIN_S: Final = 0.02


def keyring_path(directory: Path, secret: bytes) -> Path:
    """The file for the cluster of this secret. A program may use another cluster than its machine's."""
    return directory / f"{SECRET_FILE}.{cluster_of(secret).hex()}.keyring"


def read_keyring(directory: Path | None, secret: bytes) -> Keyring:
    """The keyring of a process that was given this secret. Raises `Misconfigured` if the file is damaged."""
    stored = None if directory is None else _read_stored(directory, secret)
    if stored is not None and secret in stored.secrets:
        return stored
    # A restored data directory has older secrets, which its snapshots and key shares need.
    return stored.skipped_to(secret) if stored is not None and stored.can_skip_to(secret) else Keyring((secret,))


def update_keyring(directory: Path, secret: bytes, change: Callable[[Keyring], Keyring]) -> Keyring:
    """Change that keyring durably, and the file `secret` with it. Raises `Misconfigured`."""
    with locked_directory(directory):
        new, owner = change(read_keyring(directory, secret)), service_user(directory)
        if new != _read_stored(directory, secret):
            replace_private_file(keyring_path(directory, secret), new.encode(), owner=owner)
        if (kept := _kept_secret(directory)) != new.current and kept in new.secrets:
            replace_private_file(directory / SECRET_FILE, new.current + b"\n", owner=owner)
    return new


@contextmanager
def locked_directory(directory: Path) -> Iterator[None]:
    """Exclude this machine's other processes from the keys, and sync their names afterwards. Raises `Misconfigured`."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            _lock(descriptor)
            yield
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise Misconfigured(f"cannot update the keys in {directory}: {error}", variable=_VARIABLE) from error


def _lock(descriptor: int) -> None:
    ends_s = time.monotonic() + _LOCK_S
    while time.monotonic() < ends_s:
        with suppress(BlockingIOError):
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        time.sleep(_LOCK_AGAIN_S)
    raise TimeoutError("another process has locked it; resume or stop that process")


def _read_stored(directory: Path, secret: bytes) -> Keyring | None:
    path = keyring_path(directory, secret)
    # The directory may be another user's, with the secret given in a variable.
    if not os.access(path, os.R_OK):
        kept = _kept_secret(directory) if serial_of(secret) else None
        return None if kept is None else Keyring((kept,))
    try:
        return Keyring.decode(read_file(path, _VARIABLE, is_private=True))
    except ValueError:
        message = f"{path} is damaged; copy it from another machine of the cluster, or from a backup"
        raise Misconfigured(message, variable=_VARIABLE) from None


def _kept_secret(directory: Path) -> bytes | None:
    with suppress(Misconfigured):
        return read_text(directory / SECRET_FILE, _VARIABLE, is_private=True, with_quotes=True).encode()
    return None
