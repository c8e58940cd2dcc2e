"""A validator's key: created at its first start, and stored in a file that only its user can read."""

import stat
from pathlib import Path
from typing import Final

from weft.config.secret_files import FILE_BYTES_MAX
from weft.model.errors import Misconfigured
from weft.model.escaping import quote_word
from weft.model.signing_keys import SEED_BYTES, Domain, SigningKey
from weft.runtime.bounded_files import read_regular
from weft.runtime.files import replace_file
from weft.runtime.interfaces import Random

FILE_NAME: Final = "validator.key"


def open_key(directory: Path, random: Random) -> SigningKey:
    """Return the key in a directory, and create it if missing. The directory is locked, so only one is created."""
    path = directory / FILE_NAME
    try:
        try:
            mode, text = path.stat().st_mode, read_regular(path, FILE_BYTES_MAX).decode(errors="replace").strip()
        except FileNotFoundError:
            text = random.draw(SEED_BYTES).hex()
            # Half a key would give the validator a new identity.
            replace_file(path, f"{text}\n".encode())
            mode = stat.S_IRUSR
    except OSError as error:
        raise Misconfigured(f"cannot use {path}: {error.strerror}", variable="--data") from error
    if stat.S_IMODE(mode) & 0o077:
        raise Misconfigured(f"others can read {path}; run: chmod 600 {quote_word(path)}", variable="--data")
    try:
        return SigningKey(bytes.fromhex(text), Domain.VALIDATOR)
    except ValueError as error:
        raise Misconfigured(f"{path} does not contain a key; restore it from a backup", variable="--data") from error
