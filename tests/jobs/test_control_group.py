"""Moving the processes of a job out of its cgroup, as the end of a job in swap mode does."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.waiting import wait_until
from weft.jobs.activity import has_exited
from weft.jobs.swap.control_group import ControlGroup

WITHOUT_MAIN_THREAD = """
import ctypes, threading, time
input()
threading.Thread(target=time.sleep, args=[600]).start()
ctypes.CDLL(None).pthread_exit(0)
"""


@pytest.fixture
def own_group_of_version_2():
    """It needs no controller, so a machine that limits memory with version 1 may have it too."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line]
    paths = [line[4:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::/")]
    if not mounts or not paths or not os.access(Path(mounts[0], paths[0]), os.W_OK):
        pytest.skip("needs permission to create a cgroup of version 2")
    return ControlGroup(Path(mounts[0], paths[0]))


def test_process_whose_main_thread_has_exited_is_moved_and_survives(own_group_of_version_2, monkeypatch):
    monkeypatch.setattr("weft.jobs.swap.control_group._EMPTY_S", 5.0)
    group = ControlGroup(own_group_of_version_2.folder / f"weft-test-{os.getpid()}-moved")
    group.folder.mkdir()
    with subprocess.Popen([sys.executable, "-c", WITHOUT_MAIN_THREAD], stdin=subprocess.PIPE, bufsize=0) as daemon:
        try:
            group.add(daemon.pid)
            daemon.stdin.write(b"\n")
            wait_until(lambda: ") Z " in Path(f"/proc/{daemon.pid}/stat").read_text())
            group.move_all(own_group_of_version_2)
            group.end()
            assert not group.folder.exists()
            assert not has_exited(daemon.pid)
        finally:
            daemon.kill()
            group.end()
