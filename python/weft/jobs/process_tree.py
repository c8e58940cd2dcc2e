"""Lists the processes below a process, and reaps those that this one has adopted."""

import contextlib
import io
import os
from collections.abc import Iterator, Set
from functools import cache
from pathlib import Path


def descendants(process: int, without: Set[int] = frozenset()) -> Iterator[int]:
    """All processes below a process, but for those children and what is below them."""
    # A chain of forks can be deeper than Python's limit on recursion.
    unvisited = [child for child in reversed(children(process)) if child not in without]
    while unvisited:
        yield (child := unvisited.pop())
        unvisited += reversed(children(child))


def children(process: int) -> list[int]:
    """The children of all its threads. Samplers call this for every process, so it avoids `pathlib` and decoding."""
    if not _is_own_proc():
        return []
    words = list[bytes]()
    # A process or a thread may have exited, or this kernel does not list children.
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{process}/task"):  # noqa: PTH208
            with contextlib.suppress(OSError), io.FileIO(f"/proc/{process}/task/{thread}/children") as file:
                words += file.readall().split()
    return list(map(int, words))


@cache
def _is_own_proc() -> bool:
    """In the `/proc` of an outer PID namespace, this namespace's numbers are those of unrelated processes."""
    try:
        return Path("/proc/self").readlink().name == str(os.getpid())
    except OSError:
        return False


def reap_orphans(without: Set[int]) -> None:
    """Take the status of children that have exited, except those. The kernel keeps it until then."""
    for process in children(os.getpid()):
        if process not in without:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(process, os.WNOHANG)
