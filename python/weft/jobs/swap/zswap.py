"""Decides how much of a program's local memory the kernel's zswap may use for compressed pages.

zswap compresses pages on their way to the swap area, and writes the oldest back when its pool is full. It uses the same
path as any other swap write: through the loop device to the file server, which is outside the program's cgroup. That
could deadlock only if the server started such a write while it allocates memory, which `PR_SET_IO_FLUSHER` prevents.
"""

from pathlib import Path
from typing import Final

_PARAMETERS: Final = "sys/module/zswap/parameters"
_POOL_PERCENT_MAX: Final = 50
"""The pool counts against the limit, and the kernel may not shrink it, so the working set needs the rest."""


def is_zswap_enabled(root: Path = Path("/")) -> bool:
    """Whether the administrator has enabled zswap."""
    enabled = root / _PARAMETERS / "enabled"
    return enabled.exists() and enabled.read_text().strip() == "Y"


def zswap_limit_bytes(local_bytes: int, root: Path = Path("/")) -> int:
    """The same share of `local_bytes` as zswap has of the machine; 0 if it is off or not charged to cgroups."""
    options = [word.partition("=") for word in (root / "proc/cmdline").read_text(errors="replace").split()]
    is_charged = not any(name == "cgroup.memory" and "nokmem" in value.split(",") for name, _, value in options)
    if not is_zswap_enabled(root) or not is_charged:
        return 0
    percent = int((root / _PARAMETERS / "max_pool_percent").read_text())
    return local_bytes * min(percent, _POOL_PERCENT_MAX) // 100
