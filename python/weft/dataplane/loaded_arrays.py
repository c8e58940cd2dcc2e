"""Keeps `numpy.fromfile` and `numpy.load` correct in `arrays()`, for a user without access to /dev/userfaultfd.

That user's `read(2)` fails with EFAULT on a page that is not local, and NumPy takes the failure for the end of the
file. So the file is read into ordinary memory, and the program's own code copies it into the region.
"""

import functools
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from types import ModuleType
from typing import Any

_is_needed: ContextVar[bool] = ContextVar("loads_through_ordinary_memory", default=False)
"""Set in the same context as NumPy's allocator."""


@contextmanager
def loading_through_ordinary_memory() -> Iterator[None]:
    """Make `numpy.fromfile` read into ordinary memory in this block, and return a copy."""
    _wrap_fromfile()
    token = _is_needed.set(True)
    try:
        yield
    finally:
        _is_needed.reset(token)


@functools.cache
def _wrap_fromfile() -> None:
    """Replace the function in every module that has it, which includes those with `from numpy import fromfile`."""
    import numpy

    original = numpy.fromfile

    @functools.wraps(original)
    def fromfile(*arguments: Any, **options: Any) -> Any:
        if not _is_needed.get():
            return original(*arguments, **options)
        # An empty context has NumPy's default allocator.
        return Context().run(original, *arguments, **options).copy()

    for module in list(sys.modules.values()):
        # An attribute access, even `vars`, would load a lazy module.
        names = object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}
        names.update({name: fromfile for name, value in list(names.items()) if value is original})
