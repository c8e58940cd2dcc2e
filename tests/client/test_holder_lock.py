"""Detecting from another process whether the holder of an attachment still runs."""

import fcntl
import secrets
import subprocess
import sys

from weft.client.regions import holder_lock
from weft.client.regions.holder_lock import HolderLock, all_abandoned, forget, is_abandoned

HOLD = """
import sys
from weft.client.regions import holder_lock
from weft.client.regions.holder_lock import HolderLock
lock = HolderLock(sys.argv[1])
print("held", flush=True)
sys.stdin.readline()
lock.release()
"""


def test_killed_holder_abandons_attachment() -> None:
    attachment_id = f"test-{secrets.token_hex(8)}"
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, attachment_id], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        assert not is_abandoned(attachment_id)
        holder.kill()
    assert is_abandoned(attachment_id)
    assert is_abandoned(attachment_id), "the first look removed the proof, and the coordinator may not answer yet"
    assert attachment_id in all_abandoned()
    forget(attachment_id)
    assert not is_abandoned(attachment_id)


def test_lock_released_during_the_check_is_not_abandoned(monkeypatch):
    """A node would delete the region of a running program."""
    key, query = f"test-{secrets.token_hex(8)}", fcntl.fcntl
    with subprocess.Popen([sys.executable, "-c", HOLD, key], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"held\n"

        def query_after_release(*arguments):
            holder.communicate(b"\n", timeout=30)
            return query(*arguments)

        monkeypatch.setattr(fcntl, "fcntl", query_after_release)
        assert not is_abandoned(key)
        assert holder.returncode == 0


def test_scan_by_another_thread_does_not_release_a_new_lock(monkeypatch):
    key, rename, found = f"test-{secrets.token_hex(8)}", holder_lock.Path.rename, []

    def rename_and_scan(draft, path):
        rename(draft, path)
        found.append(key in all_abandoned())

    monkeypatch.setattr(holder_lock.Path, "rename", rename_and_scan)
    HolderLock(key).release()
    assert found == [False]


def test_lock_outlives_logout() -> None:
    """logind removes an ordinary user's files in /dev/shm and /run/user when the last session ends."""
    attachment_id = f"test-{secrets.token_hex(8)}"
    lock = HolderLock(attachment_id)
    try:
        [path] = [path for path in holder_lock._paths_of(attachment_id) if path.exists()]
        assert not path.is_relative_to("/dev/shm")
        assert not path.is_relative_to("/run/user")
    finally:
        lock.release()


def test_lock_in_the_last_place_is_found() -> None:
    attachment_id = f"test-{secrets.token_hex(8)}"
    path = holder_lock._paths_of(attachment_id)[-1]
    path.parent.mkdir(mode=0o700, exist_ok=True)
    path.touch()
    assert is_abandoned(attachment_id)
    forget(attachment_id)


def test_running_and_unknown_holders_are_not_abandoned() -> None:
    attachment_id = f"test-{secrets.token_hex(8)}"
    lock = HolderLock(attachment_id)
    assert not is_abandoned(attachment_id)
    assert not is_abandoned("never-held-here")
    lock.release()
    lock.release()
    assert not is_abandoned(attachment_id)
