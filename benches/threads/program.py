"""The measuring programs of the suite `threads`: `python -m benches.threads.program JOB [ARGUMENT...]` prints JSON."""

import ctypes
import json
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NoReturn

import numpy as np

import weft
from benches.rounds import Sample, floor_path
from harness.network import LENDER
from weft.dataplane import RegionMemory
from weft.model.constants import MIB

REGION_MIB = int(os.environ.get("WEFT_BENCH_THREADS_MIB", "256"))
_PAGE_BYTES, _STRIPE_BYTES = 4096, 2 * MIB
_PAGES = REGION_MIB * MIB // _PAGE_BYTES
_SECONDS = ctypes.c_double(1.5 * min(1, REGION_MIB / 256))
_FLOOR_PORT = 7001


def _library() -> ctypes.CDLL:
    library = ctypes.CDLL(floor_path("threads.so"))
    for function in (library.faults_per_second, library.scanned_pages_per_second, library.floor_faults_per_second):
        function.restype = ctypes.c_double
    return library


@contextmanager
def _attached(local_part: int) -> Iterator[tuple[RegionMemory, ctypes.c_void_p]]:
    """The region and its address, with this part of it local."""
    local = max(8, REGION_MIB // local_part) * MIB
    with weft.connect() as cluster, cluster.region("noise").attach("read", local=local) as memory:
        yield memory, ctypes.c_void_p(memory.numpy("u1").ctypes.data)


def fill() -> Sample:
    """Makes the region. Its content does not compress, so evicted pages come back from the lenders."""
    with weft.connect() as cluster:
        region = cluster.region("noise", size=REGION_MIB * MIB)
        with region.attach("exclusive") as memory:
            memory.write(0, os.urandom(REGION_MIB * MIB))
        region.seal()
    return {}


def lend_floor() -> NoReturn:
    """Serves the floor's pages until standard input ends."""
    listener = socket.create_server((LENDER.address, _FLOOR_PORT))
    threading.Thread(target=_library().lend, args=(listener.fileno(),), daemon=True).start()
    print("ready", flush=True)
    sys.stdin.read()
    sys.exit()


def floor(threads: int) -> Sample:
    return {"rate": _library().floor_faults_per_second(LENDER.address.encode(), _FLOOR_PORT, threads, _SECONDS)}


def faults(threads: int) -> Sample:
    with _attached(8) as (_, address):
        return {"rate": _library().faults_per_second(address, None, ctypes.c_uint64(_PAGES), threads, _SECONDS)}


def scans(threads: int) -> Sample:
    with _attached(2) as (_, address):
        pages = _library().scanned_pages_per_second(address, ctypes.c_uint64(_PAGES), threads, ctypes.c_double(3))
    return {"rate": pages * _PAGE_BYTES / 1e6}


def beside_stopped(threads: int, lender_pid: int) -> Sample:
    """Faults on the pages of the other lenders. With its process id, `lender0` is stopped, and threads wait for it."""
    with _attached(8) as (memory, address), ThreadPoolExecutor(1) as pool:
        is_stopped = np.repeat(_stripes_of("lender0", memory), _STRIPE_BYTES // _PAGE_BYTES)

        def touch(pages: np.ndarray) -> float:
            numbers = pages.ctypes.data_as(ctypes.c_void_p)
            return _library().faults_per_second(address, numbers, ctypes.c_uint64(len(pages)), threads, _SECONDS)

        if not lender_pid:
            return {"rate": touch(np.flatnonzero(~is_stopped))}
        os.kill(lender_pid, signal.SIGSTOP)
        try:
            pool.submit(touch, np.flatnonzero(is_stopped))
            return {"rate": touch(np.flatnonzero(~is_stopped))}
        finally:
            os.kill(lender_pid, signal.SIGCONT)


def _stripes_of(lender: str, memory: RegionMemory) -> np.ndarray:
    """For each stripe, whether its first page comes from this lender."""
    sent = [0]
    for offset in range(0, len(memory), _STRIPE_BYTES):
        memory.read(offset, 1)
        sent.append(memory.stats().bytes_by_lender.get(lender, 0))
    return np.diff(sent) > 0


if __name__ == "__main__":
    jobs = {job.__name__: job for job in (fill, lend_floor, floor, faults, scans, beside_stopped)}
    print(json.dumps(jobs[sys.argv[1]](*map(int, sys.argv[2:]))))
