"""Reads a healthy lender's stripe while 32 threads wait for a stopped one: `REGION STOPPED_OFFSET HEALTHY_OFFSET`."""

import ctypes
import hashlib
import sys
from concurrent.futures import ThreadPoolExecutor

import weft

STRIPE, THREADS = 2 << 20, 32


def read(address: int, size: int) -> bytes:
    copy = ctypes.create_string_buffer(size)
    ctypes.memmove(copy, address, size)  # It releases the GIL.
    return copy.raw


name, stopped, healthy = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
with weft.connect() as cluster, cluster.region(name).attach("read") as memory, ThreadPoolExecutor(THREADS) as pool:
    base = memory.numpy("u1").ctypes.data
    print("attached", flush=True)
    input()
    size = STRIPE // THREADS
    waiting = [pool.submit(read, base + stopped + index * size, size) for index in range(THREADS)]
    digest = hashlib.sha256(read(base + healthy, STRIPE)).hexdigest()
    print("healthy", digest, sum(future.done() for future in waiting), flush=True)
    print("resumed", hashlib.sha256(b"".join(future.result() for future in waiting)).hexdigest(), flush=True)
