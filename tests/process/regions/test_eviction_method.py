"""The choice between evicting by moving and by copying."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process


def test_old_kernel_that_can_swap_moves_no_pages() -> None:
    if shutil.which("setarch") is None or not Path("/proc/swaps").exists():
        pytest.skip("needs setarch, and a kernel that can swap")
    program = "from weft.dataplane.machine import report_machine; print(bool(report_machine().get('moves_pages')))"
    command = ["setarch", "--uname-2.6", sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.stderr.startswith("setarch:"):
        pytest.skip(f"cannot change the reported kernel version: {done.stderr}")
    assert done.stdout == "False\n", done.stderr
