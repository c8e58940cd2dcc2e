"""Arrays of remote memory that can be saved to files without privileges.

Without privileges, the kernel does not wait for a missing page, so `write(2)` from one fails. `np.save` and `tofile`
write an array's memory directly to a file, so these arrays are written through a copy, a piece at a time. Other calls
that pass memory to the kernel (a socket, `readinto`) cannot be intercepted; there the program must call `prefetch`.

Only views of the region have this class. Results with memory of their own are plain arrays and scalars.
"""

import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from numpy.typing import NDArray

Fetch = Callable[[int, int], object]
"""Fetches the bytes between two addresses."""

_PIECE_BYTES: Final = 1 << 20
_COPYING: Final = (
    "__copy__ __deepcopy__ __repr__ argmax argmin argpartition argsort choose compress copy dot flatten nonzero repeat "
    "searchsorted take"
)
"""Methods that never return a view, and that NumPy would give the class of their array."""
_VIEWING_OR_COPYING: Final = "__array_function__ __getitem__ astype byteswap ravel reshape round"


def fetch_before_saving(array: "NDArray[Any]", fetch: Fetch) -> "NDArray[Any]":
    """The same array, which calls `fetch` before its memory is written to a file. Slices of it do so too."""
    made: NDArray[Any] = array.view(_array_type())
    start = array.ctypes.data
    made.fetch, made.addresses = fetch, range(start, start + array.nbytes)  # type: ignore[attr-defined]
    return made


@cache
def _array_type() -> Any:
    import numpy

    class RemoteArray(numpy.ndarray):
        __array_priority__ = -100.0
        fetch: Fetch | None
        addresses: range

        def __array_finalize__(self, source: object) -> None:
            self.fetch = getattr(source, "fetch", None)
            self.addresses = getattr(source, "addresses", range(0))

        def __array_wrap__(self, array: Any, context: Any = None, return_scalar: bool | None = None) -> Any:
            if array is self:
                return self
            result = plain_unless_view(array)
            # NumPy 1 does not pass `return_scalar`.
            return result[()] if return_scalar or (return_scalar is None and result.ndim == 0) else result

        def tofile(self, fid: Any, /, sep: str = "", format: str = "%s") -> None:  # noqa: A002 - NumPy's name
            if sep or self.fetch is None or not self.flags.c_contiguous or not self.nbytes:
                # NumPy copies these element by element.
                self.view(numpy.ndarray).tofile(fid, sep, format)
            else:
                _write_copies(self.view(numpy.ndarray).reshape(-1), fid, self.fetch)

        def __reduce__(self) -> Any:
            # A plain array, which any program can load and for which picklers such as joblib's have their own rules.
            return numpy.asarray, (numpy.array(self),)

    def plain_unless_view(result: Any) -> Any:
        if type(result) in (tuple, list):
            return type(result)(map(plain_unless_view, result))
        if isinstance(result, RemoteArray) and result.__array_interface__["data"][0] not in result.addresses:
            return result.view(numpy.ndarray)
        return result

    def on_plain_view(method: Callable[..., Any]) -> Callable[..., Any]:
        return wraps(method)(lambda self, *given, **named: method(self.view(numpy.ndarray), *given, **named))

    def with_plain_result(method: Callable[..., Any]) -> Callable[..., Any]:
        return wraps(method)(lambda *given, **named: plain_unless_view(method(*given, **named)))

    for names, wrap in ((_COPYING, on_plain_view), (_VIEWING_OR_COPYING, with_plain_result)):
        for name in names.split():
            setattr(RemoteArray, name, wrap(getattr(numpy.ndarray, name)))
    return RemoteArray


def _write_copies(flat: "NDArray[Any]", target: Any, fetch: Fetch) -> None:
    """Write a flat array to a path or an open file. It may be larger than the local budget."""
    step = max(1, _PIECE_BYTES // flat.itemsize)
    with ExitStack() as stack:
        is_path = isinstance(target, str | bytes | os.PathLike)
        file = stack.enter_context(Path(os.fsdecode(target)).open("wb")) if is_path else target
        for start in range(0, len(flat), step):
            piece = flat[start : start + step]
            fetch(piece.ctypes.data, piece.ctypes.data + piece.nbytes)
            piece.copy().tofile(file)
