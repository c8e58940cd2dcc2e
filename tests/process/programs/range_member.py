"""A pager of a shared range: `range_member.py LIBRARY NODE NODES SIZE_BYTES MMAP_FLAGS`.

It evaluates each line of its input, and prints `= ` and the result. LIBRARY is built from shared_words.c.
"""

import ctypes
import errno
import hashlib
import mmap
import multiprocessing
import os
import sys
import threading
from pathlib import Path

import weft
from weft.dataplane.rdma import report_rdma

PAGE = 4096
library = ctypes.CDLL(sys.argv[1])
node, nodes, size_bytes, flags = map(int, sys.argv[2:])
memory = mmap.mmap(-1, size_bytes, flags=flags)
base = ctypes.addressof(ctypes.c_char.from_buffer(memory))
library.survive_sigbus()
pager = None


def start(**options):
    global pager
    pager = weft.start_pager(base, size_bytes, node, nodes, **options)


def call(name, page, *numbers):
    function = getattr(library, name)
    function.restype = ctypes.c_int64
    return function(ctypes.c_void_p(base + page * PAGE), *map(ctypes.c_int64, numbers))


def read(*pages):
    """The first word of each page, or -1 for SIGBUS."""
    return [call("load", page) for page in pages]


def add(amount, *pages):
    return [call("add", page, amount) for page in pages]


def content(first, count):
    return hashlib.shake_128(str(first).encode()).digest(count * PAGE)


def fill(first, count):
    memory[first * PAGE : (first + count) * PAGE] = content(first, count)


def is_filled(first, count):
    return memory[first * PAGE : (first + count) * PAGE] == content(first, count)


def read_by_rdma(first, count):
    """Check the pages of a `fill`, and return how many pages' worth of bytes came by RDMA meanwhile."""
    before = (report_rdma() or {}).get("read_bytes", 0)
    assert is_filled(first, count)
    return ((report_rdma() or {}).get("read_bytes", 0) - before) // PAGE


def increment(page, turns, threads):
    counts = []
    workers = [threading.Thread(target=lambda: counts.append(call("increment", page, turns))) for _ in range(threads)]
    for step in (threading.Thread.start, threading.Thread.join):
        for worker in workers:
            step(worker)
    return sum(counts)


def read_directly(path, page, rounds):
    """Read block after block of a file into a page with O_DIRECT, and count the blocks that did not arrive."""
    file, view, missed = os.open(path, os.O_RDONLY | os.O_DIRECT), memoryview(memory)[page * PAGE :][:PAGE], 0
    for block in range(rounds):
        while not try_to_read(file, view, block * PAGE):
            add(0, page)
        missed += view != (block + 1).to_bytes(8, "little") * (PAGE // 8)
    return missed


def try_to_read(file, view, offset):
    """Without userfaultfd, a system call fails on a page that is not writable."""
    try:
        return os.preadv(file, [view], offset)
    except OSError as error:
        if error.errno != errno.EFAULT or os.environ.get("WEFT_HIDE_KERNEL_FEATURES") != "userfaultfd":
            raise
        return 0


def lock_and_unlock(pages):
    libc, where, on_fault = ctypes.CDLL(None), (ctypes.c_void_p(base), ctypes.c_size_t(pages * PAGE)), 1
    while True:
        libc.mlock2(*where, on_fault)
        libc.munlock(*where)


def in_forked_worker(work):
    worker = multiprocessing.get_context("fork").Process(target=work)
    worker.start()
    worker.join()
    return worker.exitcode


def peak_mib():
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


for line in sys.stdin:
    try:
        result = repr(eval(line))
    except weft.errors.WeftError as error:
        result = f"{type(error).__name__}: {error}"
    print(f"= {result}\n", end="", flush=True)  # One write, so that no message of another thread lands inside it.
