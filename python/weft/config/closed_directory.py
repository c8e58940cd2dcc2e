"""Says whose a directory is that this user may not read, as after `sudo weft up` with this user's home directory."""

import os
import pwd
from pathlib import Path

from weft.model.errors import Misconfigured
from weft.model.escaping import quote_word


def closed_directory(directory: Path, error: OSError) -> Misconfigured:
    """The error for a data directory that cannot be read."""
    closed = next(
        (path for path in (*reversed(directory.parents), directory) if not os.access(path, os.X_OK)), directory
    )
    try:
        number = closed.stat().st_uid
        owner = pwd.getpwuid(number).pw_name
    except KeyError:
        owner = f"user {number}"
    except OSError:
        owner = "another user"
    return Misconfigured(
        f"cannot read {directory}: {error.strerror}; {closed} belongs to {owner}, perhaps because Weft ran with sudo "
        f"once. To use it as this user: sudo chown -R {os.geteuid()} {quote_word(closed)}; or set WEFT_DATA_DIR to "
        "another one",
        variable="WEFT_DATA_DIR",
    )
