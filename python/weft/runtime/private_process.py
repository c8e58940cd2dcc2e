"""Keeps a server's memory and files from other users."""

import os
import resource
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

DUMP_FILTER: Final = Path("/proc/self/coredump_filter")


def forbid_core_dumps() -> None:
    """Keep this process's memory, with the secret and others' data, out of core dumps. Its children inherit that.

    `PR_SET_DUMPABLE` would also hide its descriptors and its environment from its own user, which a restart reads.
    """
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    # A dump that is piped to a program ignores that limit. Sandboxes that lack this file write no dumps.
    with suppress(OSError):
        DUMP_FILTER.write_text("0")


def create_only_private_files() -> None:
    """Let no other user open what this process or its children create, whatever the folder's mode is."""
    os.umask(0o077)


def make_private(path: Path) -> None:
    """Close an existing file or folder to other users, if it is this user's and its file system has modes."""
    with suppress(OSError):
        if (mode := stat.S_IMODE(path.stat().st_mode)) & 0o077:
            path.chmod(mode & 0o700)
