"""The Ed25519 key of a data directory. It is random, so the cluster's secret does not reveal it."""

import secrets
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft import config
from weft.config.credentials import NO_DATA_DIRECTORY
from weft.model.errors import Misconfigured
from weft.model.signing_keys import SEED_BYTES, Domain, SigningKey

KEY_FILE: Final = "machine.key"
_VARIABLE: Final = "WEFT_DATA_DIR"


def read_machine_key(directory: Path) -> SigningKey | None:
    """The key, if there is one. Raises `Misconfigured`."""
    path = directory / KEY_FILE
    if not path.exists():
        return None
    try:
        return SigningKey(bytes.fromhex(config.read_text(path, _VARIABLE, is_private=True)), Domain.MACHINE)
    except ValueError:
        raise Misconfigured(f"{path} is damaged; delete it, and restart Weft", variable=_VARIABLE) from None


def public_machine_key(directory: Path | None) -> str:
    """The public key in hex; empty if there is none, or it cannot be read."""
    with suppress(Misconfigured, OSError):
        if directory is not None and (key := read_machine_key(directory)) is not None:
            return key.public.hex()
    return ""


def open_machine_key(directory: Path) -> SigningKey | None:
    """The key, which is created if it is missing. Raises `Misconfigured`.

    A directory that all users share, such as /tmp, gets none: anyone could have put a key there.
    """
    if directory == NO_DATA_DIRECTORY or config.make_directory(directory).stat().st_mode & stat.S_ISVTX:
        return None
    if not (directory / KEY_FILE).exists():
        with config.locked_directory(directory):
            if not (directory / KEY_FILE).exists():
                content = secrets.token_hex(SEED_BYTES).encode() + b"\n"
                config.replace_private_file(directory / KEY_FILE, content, owner=config.service_user(directory))
    return read_machine_key(directory)
