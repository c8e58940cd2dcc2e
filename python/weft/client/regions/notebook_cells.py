"""Lets a notebook cell that attaches a region run again.

The variables of the first run still hold the attachment, so the second run would conflict with it. It gets the same
attachment instead, and the arrays of the first run stay valid. A *cell* is a piece of top-level code: a notebook and
the interactive prompt run many of them with one set of globals, a script only one. So two attachments of a script still
conflict, and so do those of two threads, or one whose `with` block is open.
"""

import inspect
import threading
import weakref
from types import CodeType
from typing import Any, NamedTuple


class _Cell(NamedTuple):
    thread: threading.Thread
    globals_id: int
    code: CodeType


_made: dict[str, tuple[_Cell, "weakref.ref[Any]"]] = {}
"""Attachments by id, each with the cell that made it."""


def remember(attachment_id: str, attachment: object) -> None:
    """Note that the running cell has this attachment."""
    if (cell := _running_cell()) is not None:
        _made[attachment_id] = cell, weakref.ref(attachment, lambda _: forget(attachment_id))


def forget(attachment_id: str) -> None:
    """Do not give this attachment to later cells."""
    _made.pop(attachment_id, None)


def of_earlier_cell(attachment_id: str) -> Any:
    """The attachment with this id if an earlier cell of the running notebook made it, else None."""
    running = _running_cell()
    if running is None or (found := _made.get(attachment_id)) is None:
        return None
    cell, attachment = found
    is_same_notebook = cell.thread is running.thread and cell.globals_id == running.globals_id
    return attachment() if is_same_notebook and cell.code is not running.code else None


def _running_cell() -> _Cell | None:
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_flags & inspect.CO_NEWLOCALS:
        frame = frame.f_back
    return None if frame is None else _Cell(threading.current_thread(), id(frame.f_globals), frame.f_code)
