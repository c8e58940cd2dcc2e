"""Ends the `weft up` that runs in the background, and keeps its log."""

import logging.handlers
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from weft.machine.lock import lock_pid, running_pid
from weft.runtime.command_failed import CommandFailed
from weft.runtime.private_process import make_private

DOWN_S: Final = 90.0
"""Longer than both processes may take to end without a line in the log. A node reports while it migrates."""
LOG_FILE: Final = "up.log"
_LOG_BYTES_MAX: Final = 4 << 20
"""A log of this size is renamed, and the one before it removed."""
_LOOK_S: Final = 0.05


def stop_running(directory: Path, on_line: Callable[[str], None]) -> bool:
    """End `weft up` in order, and pass on what it logs meanwhile. Returns False if it does not run.

    Raises CommandFailed if it runs where no signal reaches it, and does nothing then.
    """
    pid = running_pid(directory)
    if pid is None:
        return False
    log = directory / LOG_FILE
    read_to = log.stat().st_size if log.exists() else 0
    try:
        os.kill(pid, signal.SIGTERM)
    except ProcessLookupError:
        pass  # It ended by itself.
    except PermissionError as error:
        raise CommandFailed(f"weft runs as another user (process {pid}); run `weft down` as that user") from error
    ends_at = time.monotonic() + DOWN_S
    while lock_pid(directory) == pid:
        if time.monotonic() > ends_at:
            raise CommandFailed(f"process {pid} did not exit within {DOWN_S:.0f} s; see {log} for the reason")
        time.sleep(_LOOK_S)
        if (passed_to := _pass_on(log, read_to, on_line)) != read_to:
            read_to, ends_at = passed_to, time.monotonic() + DOWN_S
    _pass_on(log, read_to, on_line)
    return True


class RunningLog:
    """The log of `weft up`, which has a bounded size."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / LOG_FILE
        self._handler = logging.handlers.RotatingFileHandler(self._path, maxBytes=_LOG_BYTES_MAX, backupCount=1)
        self._handler.terminator = ""
        for path in directory.glob(f"{LOG_FILE}*"):
            make_private(path)

    def write(self, chunk: bytes) -> None:
        """Append to the log, in a new file if logrotate(8) or a person has moved the old one."""
        text = chunk.decode(errors="replace")
        if self._was_moved():
            self.close()  # The next line opens the path again.
        self._handler.emit(logging.LogRecord("up", logging.INFO, "", 0, text, None, None))

    def close(self) -> None:
        """Close the file."""
        self._handler.close()

    def _was_moved(self) -> bool:
        stream = self._handler.stream
        try:
            return stream is not None and not os.path.samestat(self._path.stat(), os.fstat(stream.fileno()))
        except FileNotFoundError:
            return True


def _pass_on(log: Path, read_to: int, on_line: Callable[[str], None]) -> int:
    """Pass on the complete lines after a place in the log, and return where they end."""
    try:
        with log.open("rb") as file:
            # A file that was emptied or replaced meanwhile is read from its beginning.
            read_to = read_to if read_to <= os.fstat(file.fileno()).st_size else 0
            file.seek(read_to)
            whole = file.read(_LOG_BYTES_MAX).rpartition(b"\n")[0]
    except FileNotFoundError:
        return 0
    for line in whole.decode(errors="replace").splitlines():
        on_line(line)
    return read_to + len(whole) + (1 if whole else 0)
