"""Exits with 0 if this process can open a userfaultfd. `make demo` asks before the Rust core exists."""

import ctypes
import os
import platform
import sys

_SYSTEM_CALLS = {"x86_64": 323, "aarch64": 282}
_USER_MODE_ONLY = 1


def has_userfaultfd() -> bool:
    """Try the same ways as `rust/sys/src/uffd.rs`. On an unknown CPU, assume that one works."""
    if "userfaultfd" in os.environ.get("WEFT_HIDE_KERNEL_FEATURES", "").split(","):
        return False
    number = _SYSTEM_CALLS.get(platform.machine())
    if number is None or os.access("/dev/userfaultfd", os.R_OK | os.W_OK):
        return True
    return any(ctypes.CDLL(None).syscall(number, flags) >= 0 for flags in (0, _USER_MODE_ONLY))


if __name__ == "__main__":
    sys.exit(not has_userfaultfd())
