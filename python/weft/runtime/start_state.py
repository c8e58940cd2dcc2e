"""The state in which this process was started, which the program of a wrapper inherits as if there were no wrapper.

Python ignores SIGPIPE and SIGXFSZ before any of Weft's code runs, and keeps no record of their earlier dispositions. So
the program gets the default for both.
"""

import os
import resource
import signal
import sys
import threading
from collections.abc import MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft.runtime.private_process import DUMP_FILTER, forbid_core_dumps

_BLOCKED: Final = signal.pthread_sigmask(signal.SIG_BLOCK, ())
_IGNORED: Final = frozenset(one for one in signal.valid_signals() if signal.getsignal(one) == signal.SIG_IGN) - {
    signal.SIGPIPE,
    signal.SIGXFSZ,
}
_CHANGED: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD, signal.SIGPIPE, signal.SIGXFSZ)
"""The signals whose disposition Python or a wrapper sets."""
_LIFTED: Final = (resource.RLIMIT_AS, resource.RLIMIT_DATA, resource.RLIMIT_FSIZE, resource.RLIMIT_NPROC)
_LIMITS: Final = {kind: resource.getrlimit(kind) for kind in (resource.RLIMIT_NOFILE, resource.RLIMIT_CORE, *_LIFTED)}
"""The user's limits. A connection to the cluster raises that of open files."""
_STACK_BYTES: Final = 8 << 20
try:
    _DUMPED = f"0x{DUMP_FILTER.read_text()}"
except OSError:
    _DUMPED = ""


def prepare_wrapper() -> None:
    """Free this process from settings that are meant for its program. Call this first."""
    keep_child_statuses()
    forbid_core_dumps()
    if signal.SIGINT not in _IGNORED:
        # Until the program runs, Ctrl-C kills this process as it would kill the program.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    for kind in _LIFTED:
        with suppress(ValueError, OSError):
            resource.setrlimit(kind, (_LIMITS[kind][1],) * 2)
    # The default is `ulimit -s`, which scientific programs set to many gigabytes.
    threading.stack_size(_STACK_BYTES)


def keep_child_statuses() -> None:
    """Stop ignoring SIGCHLD. Otherwise the kernel discards the status of each child, and sends no signal."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def restore_locale(env: MutableMapping[str, str]) -> None:
    """In the C locale, Python sets LC_CTYPE for itself (PEP 538). The kernel still has the original."""
    with suppress(OSError):
        variables = dict(one.partition(b"=")[::2] for one in Path("/proc/self/environ").read_bytes().split(b"\0"))
        if b"LC_CTYPE" in variables:
            env["LC_CTYPE"] = os.fsdecode(variables[b"LC_CTYPE"])
        else:
            env.pop("LC_CTYPE", None)


def restore_before_exec() -> None:
    """Restore the limits, core dumps, standard streams and signals, in the child that will execute the program."""
    for descriptor, stream in enumerate((sys.__stdin__, sys.__stdout__, sys.__stderr__)):
        if stream is None:
            # It was closed, and the command line has opened /dev/null in its place.
            with suppress(OSError):
                os.set_inheritable(descriptor, False)
    for number in _CHANGED:
        signal.signal(number, signal.SIG_IGN if number in _IGNORED else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, _BLOCKED)
    for kind, limits in _LIMITS.items():
        with suppress(ValueError, OSError):
            resource.setrlimit(kind, limits)
    with suppress(OSError):
        DUMP_FILTER.write_text(_DUMPED)
