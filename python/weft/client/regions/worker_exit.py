"""Ends the attachments of worker processes, which exit without running `atexit` handlers.

Forked workers of `multiprocessing`, `socketserver` and other libraries call `os._exit`, and Python has no hook for it.
So the first attachment wraps that function, as coverage.py does. Outside `multiprocessing`, only status 0 flushes: any
other status reports a failure, and a watchdog that exits with it must not wait for lenders.

Leaving the block of a `multiprocessing.Pool` sends its workers SIGTERM. An idle worker then flushes too, because the
caller already has the results of its tasks. A busy one dies without a flush, like any other process.
"""

import inspect
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable
from functools import cache
from types import FrameType
from typing import NoReturn

from weft.client.regions.undetached_attachments import has_lost_writes

_finalizers: "weakref.WeakKeyDictionary[object, Callable[[], object]]" = weakref.WeakKeyDictionary()
"""The finalizer of each attachment, oldest first."""
_exiting = threading.Event()


def remember(attachment: object, finalizer: Callable[[], object]) -> None:
    """Run an attachment's finalizer if this process exits as a worker does."""
    _finalizers[attachment] = finalizer
    _wrap_exit()
    if (
        threading.current_thread() is threading.main_thread()
        and _pool_worker_calls(inspect.currentframe()) is not None
        and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    ):
        signal.signal(signal.SIGTERM, _terminate)


@cache
def _wrap_exit() -> None:
    wrapped = os._exit

    def _exit(status: int) -> NoReturn:
        try:
            if status == 0 or is_multiprocessing_child():
                _finish_all()
                status = status or int(has_lost_writes())
        finally:
            wrapped(status)

    os._exit = _exit


def _finish_all() -> None:
    _exiting.set()
    for finalizer in reversed(list(_finalizers.values())):
        finalizer()


def is_multiprocessing_child() -> bool:
    """Whether `multiprocessing` started this process."""
    module = sys.modules.get("multiprocessing")
    return module is not None and module.parent_process() is not None


def _pool_worker_calls(frame: FrameType | None) -> list[str] | None:
    """The modules of the running calls that a pool's worker loop has made; None outside such a loop."""
    modules: list[str] = []
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if (module, frame.f_code.co_name) == ("multiprocessing.pool", "worker"):
            return modules
        modules.append(module)
        frame = frame.f_back
    return None


def _terminate(number: int, frame: FrameType | None) -> None:
    """Handle SIGTERM in a pool's worker."""
    if _exiting.is_set() or not threading.main_thread().is_alive():
        return  # It is flushing already, which has a deadline, and exits afterwards.
    signal.signal(number, signal.SIG_DFL)
    try:
        if all(module.startswith("multiprocessing") for module in _pool_worker_calls(frame) or ()):
            _finish_all()
    finally:
        signal.raise_signal(number)
