"""Finds the `cometbft` program, and checks its version."""

import os
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft.config.machine import SETTINGS_BYTES_MAX
from weft.model.errors import Misconfigured
from weft.runtime.bounded_files import read_regular
from weft.runtime.files import replace_file

PINNED: Final = "v0.38.27"
"""Not `latest`, which is an older release of another series."""
INSTALL: Final = f"CGO_ENABLED=0 go install github.com/cometbft/cometbft/cmd/cometbft@{PINNED}"
_PATCH_MIN: Final = 26
"""What the pinned release reports. Another minor version may need a new chain."""
_VERSION_S: Final = 20.0
_NOTE: Final = "chain/program"


def find_program(directory: Path | None = None) -> str:
    """The path of a usable `cometbft`. Raises `Misconfigured` with the command that installs it.

    A data `directory` remembers the path for processes whose PATH lacks it, such as a service.
    """
    noted = None
    if directory is not None:
        with suppress(OSError):
            noted = os.fsdecode(read_regular(directory / _NOTE, SETTINGS_BYTES_MAX))
    path = _usable(shutil.which("cometbft") or (noted and shutil.which(noted)) or None)
    if directory is not None and path != noted:
        with suppress(OSError):  # The member's own files then fail too, with the cause.
            for folder in (directory, (directory / _NOTE).parent):
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(directory / _NOTE, os.fsencode(path))
    return path


def _usable(path: str | None) -> str:
    remedy = f"install it with `{INSTALL}`, and add ~/go/bin to PATH"
    if path is None:
        raise Misconfigured(f"a chain needs the program cometbft, which is not on the PATH; {remedy}", variable="PATH")
    try:
        done = subprocess.run([path, "version"], capture_output=True, timeout=_VERSION_S, env={}, check=False)  # noqa: S603
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Misconfigured(f"cannot run {path}: {error}; {remedy}", variable="PATH") from error
    version = done.stdout.decode(errors="replace").strip()
    if (found := re.match(r"v?0\.38\.([0-9]+)", version)) is None or int(found[1]) < _PATCH_MIN:
        raise Misconfigured(
            f"{path} reports version {version[:40]!r}, and a chain needs 0.38.{_PATCH_MIN} or a later 0.38; {remedy}",
            variable="PATH",
        )
    return str(Path(path).absolute())
