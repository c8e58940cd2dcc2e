"""Moves the files of a cluster aside when this machine leaves it, so that two clusters never mix in one directory.

    DIRECTORY/secret, journal.sqlite, objects, …    the cluster that this machine takes part in
    DIRECTORY/earlier/1/secret, journal.sqlite, …   one that it took part in before

To use an earlier one again, set WEFT_DATA_DIR to its folder. What if this process is killed half-way? The folder's name
then still ends with `.leaving` or `.returning`, and `finish` moves the rest before anything else happens there.
"""

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from weft.model.remedy import with_remedy
from weft.runtime.command_failed import CommandFailed
from weft.runtime.files import try_lock
from weft.runtime.presence import holder_elsewhere

FOLDER: Final = "earlier"
_LEAVING: Final = ".leaving"
_RETURNING: Final = ".returning"
_NAMES: Final = (
    "availability.sqlite",
    "branches",
    "celestia",
    "chain",
    "committee",
    "coordinator.lock",
    "coordinators.json",
    "encryption",
    "journal.sqlite",
    "long-credentials",
    "machine.json",
    "nats-",
    "objects",
    "postgres-",
    "rebuilding",
    "secret",
    "snapshots",
    "validators.json",
)
"""How the names of a cluster's files begin. Others may be the user's own, if the directory is not Weft's alone."""
_LOCKS: Final = ("journal.sqlite.lock", "coordinator.lock", "objects/*/lock")


def set_aside(directory: Path) -> Path | None:
    """Move a cluster's files to a folder of their own, and return it; None if there are none. Raises CommandFailed."""
    with ExitStack() as locks:
        _lock_files(directory, locks)
        try:
            return _move(directory)
        except OSError as error:
            raise CommandFailed(
                with_remedy(
                    f"cannot archive the previous cluster's files in {directory}: {error}", error.errno, ends=True
                )
            ) from error


def bring_back(folder: Path) -> None:
    """Move the files of an earlier cluster back. What is there instead is set aside."""
    set_aside(folder.parent.parent)
    _return(folder.rename(folder.with_suffix(_RETURNING)))


def finish(directory: Path) -> None:
    """Finish a move that was interrupted. Raises CommandFailed."""
    for folder in (directory / FOLDER).glob("*"):
        if folder.suffix == _LEAVING:
            set_aside(directory)
        elif folder.suffix == _RETURNING:
            _return(folder)


def _return(folder: Path) -> None:
    for path in folder.iterdir():
        path.rename(folder.parent.parent / path.name)
    folder.rmdir()


def _move(directory: Path) -> Path | None:
    earlier = directory / FOLDER
    leaving = next(earlier.glob(f"*{_LEAVING}"), None)
    files = [path for path in directory.glob("*") if path.name.startswith(_NAMES)]
    if leaving is None:
        if not files:
            return None
        numbers = [int(path.stem) for path in earlier.glob("*") if path.stem.isdigit()]
        leaving = earlier / f"{max(numbers, default=0) + 1}{_LEAVING}"
        leaving.mkdir(mode=0o700, parents=True)
    for path in files:
        path.rename(leaving / path.name)
    return leaving.rename(leaving.with_suffix(""))


def _lock_files(directory: Path, locks: ExitStack) -> None:
    """Make sure that no coordinator or node uses the files. Raises CommandFailed."""
    for pattern in _LOCKS:
        for path in directory.glob(pattern):
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            locks.callback(os.close, descriptor)
            if not try_lock(descriptor) or holder_elsewhere(path) is not None:
                raise CommandFailed(
                    f"a coordinator or a node that `weft up` did not start is using {directory}; stop it, or set "
                    "WEFT_DATA_DIR to another directory"
                )
