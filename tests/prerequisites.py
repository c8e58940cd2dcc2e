"""Markers that skip a test if a capability is missing. They probe for it, because root in a container has few."""

import subprocess

import pytest

from weft.dataplane import report_machine

_PROBE = subprocess.run("unshare --mount --net ip link set lo up", shell=True, capture_output=True, check=False)
CAN_CREATE_NAMESPACES = _PROBE.returncode == 0

needs_namespaces = pytest.mark.skipif(
    not CAN_CREATE_NAMESPACES, reason=f"needs mount and network namespaces: {_PROBE.stderr.decode().strip()}"
)
needs_kernel_faults = pytest.mark.skipif(
    not report_machine()["kernel_faults"], reason="needs a userfaultfd that handles faults in system calls"
)
