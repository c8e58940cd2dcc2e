"""Explains failures of a process whose system calls cannot use remote pages.

Without access to /dev/userfaultfd, the kernel reports only the faults of the program's own code. Most programs never
notice, so nothing is printed until a call is affected.
"""

import errno
import functools
import re
import sys
from types import TracebackType
from typing import Final

from weft.model.remedy import ALLOW_PAGE_FAULTS

_SHORT_WRITE: Final = re.compile(r"\d+ requested and \d+ written")
"""What NumPy makes of EFAULT."""
_BAD_ADDRESS: Final = (
    "weft: without access to /dev/userfaultfd, a system call fails on pages of a region that are not local. Call "
    "prefetch() on the range first, or pass a copy. A container needs `--device /dev/userfaultfd`; elsewhere, "
    f"run once: {ALLOW_PAGE_FAULTS}"
)


@functools.cache
def explain_bad_addresses() -> None:
    """Add the cause and the remedy to the traceback if the program exits with an uncaught EFAULT."""
    previous = sys.excepthook

    def explain(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if isinstance(error, OSError) and (error.errno == errno.EFAULT or _SHORT_WRITE.fullmatch(str(error))):
            error.add_note(_BAD_ADDRESS)
        previous(kind, error, trace)

    sys.excepthook = explain
