"""Explains failures that the machine causes, such as a resource limit or a missing permission.

`weft run` imports this first, because its other imports can exceed a limit already.
"""

import errno
import re
import resource
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from weft.jobs.messages import warn

_FILE_LIMITS: Final = {"-n": (resource.RLIMIT_NOFILE, 1)}
_MEMORY_LIMITS: Final = {"-v": (resource.RLIMIT_AS, 1024), "-d": (resource.RLIMIT_DATA, 1024)}
_TASK_LIMITS: Final = {"-u": (resource.RLIMIT_NPROC, 1)}
"""Each has the flag of `ulimit`, the resource, and the unit in which `ulimit` shows it."""
_FILES_MIN: Final = 80
"""With fewer, a job may start, and then hang or lose pages when it connects to its lenders."""


def find_system_obstacle() -> str | None:
    """What keeps `weft run` from starting in any mode, with the remedy; None if nothing does."""
    if not Path("/proc/self/status").exists():
        return "`weft run` needs /proc, which is not mounted here; mount it with `mount -t proc proc /proc`"
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < _FILES_MIN:
        return f"too few files may be open; {_advise_on_files()}"
    return None


def describe_system_failure(error: BaseException) -> str | None:
    """The cause and the remedy; None for an error that is a defect of Weft."""
    text = re.sub(r"^\[Errno \d+\] ", "", str(error)) or "out of memory"

    def is_about(*numbers: int) -> bool:
        # Errors from Rust and from the loader have the number only in their text.
        number = getattr(error, "errno", None)
        return any(one == number or f"os error {one})" in text or f"code: {one}," in text for one in numbers)

    if is_about(errno.EMFILE, errno.ENFILE):
        return f"{text}; {_advise_on_files()}"
    limits = _name_limits(_MEMORY_LIMITS)
    # Not every failed allocation in the interpreter and its extensions raises MemoryError.
    may_be_allocation = bool(limits) and isinstance(error, SystemError | ImportError)
    if isinstance(error, MemoryError) or is_about(errno.ENOMEM) or "failed to map segment" in text or may_be_allocation:
        return f"{text}; raise {limits}, or set that limit inside the job" if limits else f"{text}; free some memory"
    if is_about(errno.EAGAIN) or "can't start new thread" in text:
        limits = _name_limits(_TASK_LIMITS | _MEMORY_LIMITS)
        remedy = f"{limits}, or the cgroup's pids.max" if limits else "the cgroup's pids.max"
        return f"cannot start a thread or process: {text}; raise {remedy}. `weft run` needs about 30 threads"
    if isinstance(error, OSError):
        return f"{text}; check the permissions and limits of this user, or run `weft doctor`"
    return None


@contextmanager
def explaining_system_failures() -> Iterator[None]:
    """Print such failures as one message, also those of threads. Defects keep their traceback."""

    def report(failure: threading.ExceptHookArgs) -> None:
        if failure.exc_value is None or (description := describe_system_failure(failure.exc_value)) is None:
            threading.__excepthook__(failure)
        else:
            warn(f"a thread of `weft run` has failed: {description}")

    threading.excepthook = report
    try:
        yield
    except SystemExit, KeyboardInterrupt:
        raise
    except BaseException as error:  # A panic in Rust is no `Exception`.
        if (description := describe_system_failure(error)) is None:
            raise
        warn(f"`weft run` has failed: {description}")
        sys.exit(1)


def _advise_on_files() -> str:
    return f"raise {_name_limits(_FILE_LIMITS)}. `weft run` needs {_FILES_MIN} files, and five for each process"


def _name_limits(limits: dict[str, tuple[int, int]]) -> str:
    """Those that are set, with their values."""
    values = {flag: (resource.getrlimit(kind)[0], unit) for flag, (kind, unit) in limits.items()}
    return " or ".join(
        f"`ulimit {flag}` (now {value // unit})"
        for flag, (value, unit) in values.items()
        if value != resource.RLIM_INFINITY
    )
