"""Reads arrays of a sealed or an exclusive region in processes made by `fork`.

With `inline`, the threads that touch pages fetch them.
"""

import multiprocessing
import os
import sys

import weft

mode = sys.argv[2]
memory = weft.connect().region(sys.argv[1]).attach(mode, inline_faults="inline" in sys.argv)
array = memory.numpy("u1")


def add_up(part: int) -> int:
    return int(array[part * 4096 : (part + 1) * 4096].sum())


def read(offset: int) -> bytes:
    return memory.read(offset, 4096)


if mode == "exclusive":
    child = os.fork()
    if child == 0:
        add_up(0)
        os._exit(0)
    print("child ended by", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
else:
    expected = [add_up(part) for part in range(4)]
    with multiprocessing.get_context("fork").Pool(2) as pool:
        print("same", pool.map(add_up, range(1024)) == [add_up(part) for part in range(1024)], flush=True)
        print(
            "asked", pool.map(read, range(0, 1 << 20, 4096)) == [read(at) for at in range(0, 1 << 20, 4096)], flush=True
        )
