"""What the kernel allows this process."""

from pathlib import Path
from typing import Final

# <linux/capability.h>
_SYS_ADMIN: Final = 1 << 21


def may_administer() -> bool:
    """Whether this process may mount file systems and add swap areas: root may, unless a container takes that away."""
    return bool(_status("CapEff") & _SYS_ADMIN)


def may_setuid_programs_administer() -> bool:
    """The same for a setuid-root program that this process starts, such as `fusermount3`."""
    return bool(_status("CapBnd") & _SYS_ADMIN)


def has_seccomp_filter() -> bool:
    """Whether a seccomp filter restricts the system calls of this process."""
    return _status("Seccomp") != 0


def _status(field: str) -> int:
    """A hexadecimal field of the process's status; 0 if this kernel lacks it."""
    lines = Path("/proc/self/status").read_bytes().split(b"\n")  # The process's name may be any bytes.
    return next((int(line.split()[1], 16) for line in lines if line.startswith(f"{field}:".encode())), 0)
