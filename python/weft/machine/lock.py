"""The lock of `weft up`: one for each data directory, and the proof of which process holds it.

The lock is a record lock, for which the kernel names the holder's process id. That number alone proves nothing: it is
0 for a process of another container, negative for one of another machine (NFS), and on some systems the number of an
unrelated process here. So the holder also writes down the machine, the boot and the time at which it started, and
`running_pid` returns a number only if a process here has the same. A signal to 0 or -1 would reach every process of
the caller's job, or of the machine. A free lock proves nothing either, on a shared disk whose locks are local to each
machine (`weft.runtime.presence`).
"""

import errno
import fcntl
import os
import socket
import struct
from pathlib import Path
from typing import Final

import msgspec

from weft import config
from weft.model.decoding import decode_json
from weft.runtime.child_process import boot_id, start_ticks
from weft.runtime.command_failed import CommandFailed
from weft.runtime.presence import Presence, holder_elsewhere

LOCK_FILE: Final = "up.lock"
_FLOCK: Final = "hh4xqqi4x"
"""fcntl(2), `struct flock` with 64 bits: type, whence, start, length and the holder's process id."""
_PID_MIN: Final = 2
"""To kill(2), 0 and negative numbers are groups of processes, and 1 is the system's first process."""
_RECORD_BYTES_MAX: Final = 4_096


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    """What the holder writes into the lock's file."""

    host: str
    boot_id: str
    start_ticks: int
    node: str = ""


class RunningLock:
    """Held by the process that runs this machine's coordinator and node. The kernel releases it when that ends."""

    def __init__(self, directory: Path, node: str = "") -> None:
        """Take the lock for a process that runs this node. Raises CommandFailed if another process has it."""
        path = directory / LOCK_FILE
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise _unusable(path, error) from error
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._descriptor)
            if error.errno not in (errno.EACCES, errno.EAGAIN):
                raise _unusable(path, error) from error
            raise CommandFailed("weft is already up on this machine; stop it with `weft down`") from error
        self._write_record(node)
        self._presence = Presence(path)

    def release(self) -> None:
        """Release the lock."""
        self._presence.close()
        os.close(self._descriptor)

    def _write_record(self, node: str) -> None:
        """Write down which process this is. On a full disk it runs all the same; `_is_open_in` recognizes it."""
        record = _Record(host=socket.gethostname(), boot_id=boot_id(), start_ticks=start_ticks("self") or 0, node=node)
        try:
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, msgspec.json.encode(record), 0)
        except OSError:
            return


def running_pid(directory: Path) -> int | None:
    """The process that runs this machine's coordinator and node, or None.

    Raises CommandFailed if the data directory is in use by a process that is not visible here.
    """
    path = directory / LOCK_FILE
    pid = lock_pid(directory)
    if pid is None:
        if (elsewhere := holder_elsewhere(path)) is not None:
            raise _out_of_reach(directory, f"the machine or container {elsewhere}")
        return None
    record = _read_record(path)
    # A holder that has only just taken the lock, or found the disk full, has not written its record.
    if pid >= _PID_MIN and (_is_process(pid, record) or _is_open_in(pid, path)):
        return pid
    host = "another machine" if record is None else f"the machine or container {record.host}"
    raise _out_of_reach(directory, host)


def _out_of_reach(directory: Path, host: str) -> CommandFailed:
    return CommandFailed(
        f"weft is using the data directory {directory} on {host}, which is unreachable from here: run this command "
        "there, or set WEFT_DATA_DIR to a separate directory"
    )


def running_node(directory: Path, settings: config.MachineSettings) -> str:
    """The name of this machine's node: the one with which it runs, or else the one that it would get now."""
    record = _read_record(directory / LOCK_FILE) if lock_pid(directory) is not None else None
    return (record.node if record is not None else "") or config.node_name(os.environ, settings.name)


def lock_pid(directory: Path) -> int | None:
    """The number that the kernel gives for the lock's holder, or None if the lock is free.

    Never signal it: only `running_pid` checks which process it is.
    """
    path = directory / LOCK_FILE
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise _unusable(path, error) from error
    try:
        wanted = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        kind, _, _, _, pid = struct.unpack(_FLOCK, fcntl.fcntl(descriptor, fcntl.F_GETLK, wanted))
    except OSError as error:
        raise _unusable(path, error) from error
    finally:
        os.close(descriptor)
    return None if kind == fcntl.F_UNLCK else int(pid)


def _read_record(path: Path) -> _Record | None:
    """What the holder wrote, or None if it has written nothing."""
    try:
        with path.open("rb") as file:
            return decode_json(file.read(_RECORD_BYTES_MAX), _Record)
    except OSError, msgspec.DecodeError:
        return None


def _is_process(pid: int, record: _Record | None) -> bool:
    return record is not None and record.boot_id == boot_id() and record.start_ticks == start_ticks(pid)


def _is_open_in(pid: int, path: Path) -> bool:
    """Whether a process of this machine has the lock's file open."""
    try:
        wanted = path.stat()
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            try:
                if os.path.samestat(descriptor.stat(), wanted):
                    return True
            except OSError:
                continue  # It was closed meanwhile.
    except OSError:
        pass
    return False


def _unusable(path: Path, error: OSError) -> CommandFailed:
    return CommandFailed(
        f"cannot lock {path}: {error.strerror}; set WEFT_DATA_DIR to a writable directory on a local disk"
    )
