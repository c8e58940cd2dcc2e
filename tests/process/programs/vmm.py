"""A double of Firecracker that restores a guest: its memory, and the one message in which it hands that over.

    vmm.py SOCKET MIB private              as Firecracker with the backend_type Uffd
    vmm.py SOCKET MIB shared               as a VMM that also sends a memfd, so that pages can leave
    vmm.py SOCKET MIB LIE                  sends something else; see `LIES`

Lines on standard input are what its guest does: `write SEED`, `check SEED` and `return FIRST COUNT`, by pages.
"""

import ctypes
import json
import mmap
import os
import socket
import sys
from collections.abc import Callable

PAGE = 4096
USERFAULTFD, API, REGISTER, MISSING, EVENT_REMOVE = 323, 0xC018AA3F, 0xC020AA00, 1, 1 << 3
LIES = (
    "a pipe",
    "no descriptor",
    "only the memfd",
    "a short memfd",
    "another address",
    "huge pages",
    "no JSON",
    "nothing",
)
libc = ctypes.CDLL(None, use_errno=True)


def checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def main(path: str, size_mib: str, kind: str) -> None:
    size = int(size_mib) << 20
    memfd = libc.memfd_create(b"guest_mem", 0)
    os.truncate(memfd, size if kind != "a short memfd" else size // 2)
    memory = (
        mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        if kind == "private"
        else mmap.mmap(memfd, size)
        if kind != "a short memfd"
        else mmap.mmap(-1, size)
    )
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    uffd = checked(libc.syscall(USERFAULTFD, os.O_CLOEXEC | os.O_NONBLOCK))
    checked(libc.ioctl(uffd, API, (ctypes.c_uint64 * 3)(0xAA, EVENT_REMOVE, 0)))
    checked(libc.ioctl(uffd, REGISTER, (ctypes.c_uint64 * 4)(address, size, MISSING, 0)))
    # Two parts, as with more than 3 GiB of memory.
    half = size // 2
    page_size = 2 << 20 if kind == "huge pages" else PAGE
    shift = 1 << 40 if kind == "another address" else 0
    parts = [
        {
            "base_host_virt_addr": address + shift + at,
            "size": half,
            "offset": at,
            "page_size": page_size,
            "page_size_kib": page_size,
        }
        for at in (0, half)
    ]
    text = b"hello" if kind == "no JSON" else json.dumps(parts).encode()
    descriptors = {
        "private": [uffd],
        "a pipe": [os.pipe()[0], memfd],
        "no descriptor": [],
        "only the memfd": [memfd],
    }.get(kind, [uffd, memfd])
    # Firecracker never reads from this socket, and keeps it open until it ends.
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        if kind != "nothing":
            socket.send_fds(connection, [text], descriptors)
        print("handed over", flush=True)
        for line in sys.stdin:
            command, *numbers = line.split()
            print(COMMANDS[command](memory, address, *map(int, numbers)), flush=True)


def write(memory: mmap.mmap, address: int, seed: int) -> str:
    for page in range(len(memory) // PAGE):
        memory[page * PAGE : page * PAGE + 8] = (page * 7919 + seed).to_bytes(8, "little")
    return "all written"


def check(memory: mmap.mmap, address: int, seed: int) -> str:
    wrong = [
        page
        for page in range(len(memory) // PAGE)
        if memory[page * PAGE : page * PAGE + 8] != (page * 7919 + seed).to_bytes(8, "little")
    ]
    return f"{len(wrong)} pages are wrong"


def give_back(memory: mmap.mmap, address: int, first: int, count: int) -> str:
    memory.madvise(mmap.MADV_REMOVE, first * PAGE, count * PAGE)
    return f"{sum(memory[page * PAGE] for page in range(first, first + count))} is the sum"


COMMANDS: dict[str, Callable[..., str]] = {"write": write, "check": check, "return": give_back}

if __name__ == "__main__":
    main(*sys.argv[1:])
