"""Recognizes a container, where the remedy for a missing privilege is a flag of its runtime."""

import os
from pathlib import Path
from typing import Final

_MARKERS: Final = ("/.dockerenv", "/run/.containerenv")
# PROC_PID_INIT_INO in <linux/proc_ns.h>
_HOST_PID_NAMESPACE: Final = 0xEFFFFFFC


def in_pod() -> bool:
    """Whether this process runs under Kubernetes."""
    return "KUBERNETES_SERVICE_HOST" in os.environ


def in_container() -> bool:
    """Whether a container runtime has left its marker, or this process has its own PID namespace."""
    if in_pod() or any(os.access(marker, os.F_OK) for marker in _MARKERS):
        return True
    try:
        return Path("/proc/self/ns/pid").stat().st_ino != _HOST_PID_NAMESPACE
    except OSError:
        return False
