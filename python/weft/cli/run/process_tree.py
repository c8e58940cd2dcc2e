"""Lists the processes below a process."""

import contextlib
import io
import os
from collections.abc import Iterator, Set


def descendants(process: int, without: Set[int] = frozenset()) -> Iterator[int]:
    """All processes below a process, but for those children and what is below them."""
    for child in children(process):
        if child not in without:
            yield child
            yield from descendants(child)


def children(process: int) -> list[int]:
    """Several samplers call this for every process, so it avoids `pathlib` and text decoding."""
    words = list[bytes]()
    # A process or a thread may have exited, or this kernel does not list children.
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{process}/task"):  # noqa: PTH208
            with contextlib.suppress(OSError), io.FileIO(f"/proc/{process}/task/{thread}/children") as file:
                words += file.readall().split()
    return list(map(int, words))
