"""Holds more memory than it is given, does something that is hard on it, and checks every byte.

growing.py MIB WHAT, where WHAT is the name of one of the functions below.
"""

import ctypes
import hashlib
import mmap
import os
import random
import resource
import signal
import subprocess
import sys
import threading
import time
import warnings
from contextlib import suppress
from pathlib import Path

MIB = 1 << 20
AWAY_MIB = 4
# <asm-generic/mman.h>
MAP_FIXED = 0x10
EVICTED_S_MAX = 30
# The pager's threads make Python warn.
warnings.filterwarnings("ignore", "This process .* is multi-threaded")


def content(number: int) -> bytes:
    """One MiB that differs from every other. Three of four do not compress, and so go to lenders."""
    if number % 4:
        return random.Random(number).randbytes(MIB)
    return hashlib.sha256(str(number).encode()).digest() * (MIB // 32)


def check() -> None:
    """Compare everything with what it was filled with."""
    for number, block in enumerate(blocks):
        assert block == content(number), f"block {number} has other bytes"


def await_eviction() -> None:
    """Wait until part of it is on other machines, which takes a moment where the CPUs are busy."""
    deadline = time.monotonic() + EVICTED_S_MAX
    while _here_mib() > len(blocks) - AWAY_MIB:
        assert time.monotonic() < deadline, f"{_here_mib()} MiB are still here"
        time.sleep(0.01)


def _here_mib(process: int | str = "self") -> int:
    lines = Path(f"/proc/{process}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon")) >> 10


def nothing() -> None:
    """Only hold it."""


def hold() -> None:
    """Check it again and again, until a signal ends the program."""
    while True:
        check()
        print("again whole", flush=True)


def close_files() -> None:
    """Close all files that it did not open, as daemons do."""
    os.closerange(3, 4096)


def run_others() -> None:
    """Run programs in every way that Python knows."""
    assert subprocess.run(["sh", "-c", "exit 3"], check=False, preexec_fn=os.getpid).returncode == 3
    assert subprocess.run(["cat"], input=b"word", capture_output=True, check=True).stdout == b"word"
    assert os.system("exit 0") == 0


def fork() -> None:
    """Overwrite everything while a child and its child read what it was."""
    reads, writes = os.pipe()
    if os.fork() == 0:
        os.read(reads, 1)
        grandchild = os.fork()
        check()
        os._exit(0 if grandchild == 0 else os.waitpid(grandchild, 0)[1])
    kept = blocks[:]
    for number in range(len(blocks)):
        blocks[number] = content(-number)
    del kept
    os.write(writes, b"!")
    assert os.wait()[1] == 0, "a child found other bytes"
    for number in range(len(blocks)):
        assert blocks[number] == content(-number)
        blocks[number] = content(number)


def leave_child() -> None:
    """End before a child that needs the memory."""
    parent = os.getpid()
    if os.fork() == 0:
        while os.getppid() == parent:
            time.sleep(0.01)
        check()
        print("the child is whole", flush=True)
        os._exit(0)
    os._exit(0)


def die_before_child() -> None:
    """Be killed before a child that needs the memory."""
    parent = os.getpid()
    if os.fork() == 0:
        while os.getppid() == parent:
            time.sleep(0.01)
        time.sleep(1)
        check()
        print("the child is whole", flush=True)
        os._exit(0)
    os.kill(os.getpid(), signal.SIGKILL)


def miss_a_tool() -> None:
    """Ask for a program that is not there, while a worker waits. The answer must not wait for the worker's memory."""
    reads, writes = os.pipe()
    if (worker := os.fork()) == 0:
        os.close(writes)
        os.read(reads, 1)
        os._exit(0)
    for _ in range(3):
        with suppress(FileNotFoundError):
            subprocess.run(["a-tool-that-is-not-here"], check=False)
    assert _here_mib(worker) < len(blocks), "the worker has been given all of its memory"
    os.close(writes)
    assert os.waitpid(worker, 0)[1] == 0


def fork_after_threads() -> None:
    """Fork while the stacks of ended threads are there for new ones, and what belongs to them has left."""
    for _ in range(3):
        threads = [threading.Thread(target=check) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        fork()


def grow_in_child() -> None:
    """Let a child need as much memory of its own."""
    if os.fork() == 0:
        more = [content(number) for number in range(1000, 1000 + len(blocks))]
        assert all(block == content(1000 + number) for number, block in enumerate(more))
        os._exit(0)
    assert os.wait()[1] == 0


def touch_new_in_child() -> None:
    """Let a child touch pages that nobody has touched, up to the end of each mapping."""
    untouched = mmap.mmap(-1, 8 * MIB, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    # Another advice for its middle makes three mappings of it.
    untouched.madvise(mmap.MADV_RANDOM, 3 * MIB + mmap.PAGESIZE, MIB)
    if os.fork() == 0:
        signal.alarm(EVICTED_S_MAX)
        backwards = range(len(untouched) - 1, 0, -mmap.PAGESIZE)
        os._exit(any(untouched[offset] for offset in backwards))
    assert os.wait()[1] == 0


def map_ring() -> None:
    """Map one file twice, side by side, over memory of its own, as audio programs do. Then use that memory again."""
    libc, size, both = ctypes.CDLL(None), 4 * MIB, 8 * MIB
    libc.mmap.restype = ctypes.c_void_p
    libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
    libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
    access, private = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
    at, file = libc.mmap(None, both, access, private, -1, 0), libc.memfd_create(b"ring", 0)
    os.ftruncate(file, size)
    for position in (at, at + size):
        assert libc.mmap(position, size, access, mmap.MAP_SHARED | MAP_FIXED, file, 0) == position
    ctypes.memset(at, 7, size)
    more = [content(number) for number in range(1000, 1000 + len(blocks) // 2)]
    check()
    assert ctypes.string_at(at + size, size) == b"\7" * size, "the ring has other bytes"
    assert libc.munmap(at, both) == 0
    again = libc.mmap(None, both, access, private, -1, 0)
    assert ctypes.string_at(again, both) == bytes(both), "new memory has old bytes"
    assert all(block == content(1000 + number) for number, block in enumerate(more))


def take_unserved() -> None:
    """Map memory past the library, as a plug-in with its own C library would."""
    call = ctypes.CDLL("libc.so.6").mmap
    call.restype = ctypes.c_void_p
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
    ctypes.memset(call(None, ctypes.c_long(160 * MIB), 3, flags, -1, ctypes.c_long(0)), 1, 160 * MIB)
    sys.stdin.read()


if __name__ == "__main__":
    size_mib, what = int(sys.argv[1]), sys.argv[2]
    if what == "locked":
        assert ctypes.CDLL(None).mlockall(3) == 0
    if what == "limited":
        resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))
        assert resource.getrlimit(resource.RLIMIT_AS) == (1 << 30, 1 << 30)
        # Chromium asks for a limit with a pointer to which the kernel cannot write.
        assert ctypes.CDLL(None).getrlimit(resource.RLIMIT_NOFILE, ctypes.c_void_p(8)) == -1
    blocks = [content(number) for number in range(size_mib)]
    print("filled", flush=True)
    await_eviction()
    {"locked": nothing, "limited": nothing}.get(what, globals().get(what, nothing))()
    check()
    print("whole", flush=True)
