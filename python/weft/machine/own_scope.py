"""Starts the background `weft up` in a systemd scope of its own.

Desktop terminals and tmux put each shell into a scope. When the kernel OOM-kills one process of a scope, systemd stops
all others. A node is the first to be killed, on purpose, and would take the owner's job in the same terminal with it.
"""

import subprocess
from pathlib import Path
from typing import Final

from weft.dataplane.cgroups import find_cgroups

_SCOPE: Final = ("systemd-run", "--user", "--scope", "--quiet", "--collect", "--description=Weft")
_TRY_S: Final = 5.0


def in_own_scope(root: Path = Path("/")) -> tuple[str, ...]:
    """The words before a command that run it in a new scope; none where that is not needed or not possible."""
    # systemd sees OOM kills only with cgroup v2.
    own = next((group for group in find_cgroups(root) if group.is_version_2), None)
    if own is None or not _is_terminal_scope(str(own.folder)):
        return ()
    # Scopes have an OOM policy since systemd 253. Before, they always continued.
    for words in ((*_SCOPE, "--property=OOMPolicy=continue", "--"), (*_SCOPE, "--")):
        try:
            tried = subprocess.run([*words, "true"], capture_output=True, timeout=_TRY_S, check=False)  # noqa: S603
        except OSError, subprocess.TimeoutExpired:
            return ()
        if tried.returncode == 0:
            return words
    return ()


def _is_terminal_scope(path: str) -> bool:
    """Whether a cgroup is a scope that an application got from the user's service manager.

    A login session's scope is not: it survives OOM kills, and unlike the user's manager it outlasts a logout. Nor is
    one from `systemd-run`, whose limits the user chose.
    """
    unit = path.rpartition("/")[2]
    return "/user@" in path and unit.endswith(".scope") and not unit.startswith("run-")
