"""The jobs of the suite `arrays`: `python -m benches.arrays.program JOB MIB [LENDER=PID...]`. Prints a sample as JSON.

It uses only Weft's public API, so it also runs with earlier builds.
"""

import json
import os
import signal
import statistics
import sys
import time
import timeit
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np

import weft
from benches.arrays.thread_time import thread_seconds
from benches.hosts.content import table
from benches.rounds import Sample


def transfer(x: weft.Array, data: np.ndarray) -> Sample:
    return {name: data.nbytes / seconds / 1e9 for name, seconds in _write_and_read(x, data, _seconds).items()}


def threads(x: weft.Array, data: np.ndarray) -> Sample:
    sample = {}
    for name, seconds in _write_and_read(x, data, thread_seconds).items():
        sample |= {f"{name} all": sum(seconds), f"{name} busiest": max(seconds)}
    return sample


def mask(x: weft.Array, data: np.ndarray) -> Sample:
    chosen = np.random.default_rng(1).integers(2, size=data.shape, dtype=bool)
    expected, sample = data[chosen], {}
    x[...]
    for name, read in (("all", lambda: x[...][chosen]), ("mask", lambda: x[chosen])):
        began = time.perf_counter()
        found = read()
        sample[name] = time.perf_counter() - began
        assert np.array_equal(found, expected), "wrong bytes"
        del found
    return sample


def fill(x: weft.Array, data: np.ndarray) -> Sample:
    sample = {}
    # Zeros come last: if they free the lenders' pages, a later write would pay for allocating them.
    for name, value in (("data", data), ("scalar", 0x0102_0304_0506_0708), ("zero", 0)):
        sample[name] = _seconds(partial(x.__setitem__, ..., value))
        assert (x[...] == value).all(), "wrong bytes"
    return sample


def rows(x: weft.Array, data: np.ndarray) -> Sample:
    random = np.random.default_rng(1)
    picks = {"one": random.integers(len(x), size=2_000).tolist(), "batch": random.integers(len(x), size=(200, 256))}
    sample = {}
    for name, indices in picks.items():
        assert np.array_equal(x[indices[0]], data[indices[0]]), "wrong bytes"
        sample[name] = 1e6 * statistics.median(_seconds(partial(x.__getitem__, index)) for index in indices)
    return sample


def files(x: weft.Array, data: np.ndarray) -> Sample:
    """Each floor is the slower of the disk and the transfer. The file is in the current folder."""
    path, name, buffer = Path("array.npy"), f"{x.name}-loaded", bytearray(32 << 20)

    def write() -> None:
        with path.open("wb") as file:
            np.save(file, data)
            os.fsync(file.fileno())

    def read() -> None:
        with path.open("rb", 0) as file:
            while file.readinto(buffer):
                pass

    def uncached(work: Callable[[], object]) -> float:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return _seconds(work)

    with weft.connect() as cluster:
        # A load creates its array too.
        seconds = {"write": _seconds(lambda: cluster.array(name, data.shape, data.dtype).__setitem__(..., data))}
        cluster.delete(name)
        seconds["read"] = _write_and_read(x, data, _seconds)["read"]
        seconds["save floor"] = max(_seconds(write), seconds["read"])
        path.unlink()
        seconds["save"] = _seconds(lambda: x.save(path))
        seconds["load floor"] = max(uncached(read), seconds["write"])
        seconds["load"] = uncached(lambda: cluster.load(path, name))
        assert np.array_equal(cluster.array(name), data), "wrong bytes"
        cluster.delete(name)
    path.unlink()
    return {key: data.nbytes / one / 1e9 for key, one in seconds.items()}


def stopped(x: weft.Array, data: np.ndarray, *, sealed: bool) -> Sample:
    """Stops the lender of the first replica, while this process has connections to it."""
    if sealed:
        x.seal()
    x[...]
    pids = dict(argument.split("=") for argument in sys.argv[3:])
    pid = int(pids[x.region.layout.bands[0].extents[0].replicas[0].node_id])
    out = np.zeros_like(data)
    os.kill(pid, signal.SIGSTOP)
    try:
        seconds = _seconds(lambda: x.read(out=out))
    finally:
        os.kill(pid, signal.SIGCONT)
    assert np.array_equal(out, data), "wrong bytes"
    return {"seconds": seconds}


def _write_and_read[T](x: weft.Array, data: np.ndarray, measure: Callable[[Callable[[], object]], T]) -> dict[str, T]:
    out = x[...]
    np.invert(data, out=data)  # Neither the lenders nor `out` have these bytes yet.
    results = {"write": measure(lambda: x.__setitem__(..., data)), "read": measure(lambda: x.read(out=out))}
    assert np.array_equal(out, data), "wrong bytes"
    return results


def _seconds(work: Callable[[], object]) -> float:
    return timeit.timeit(work, number=1)


_STOPPED = {"sealed": partial(stopped, sealed=True), "unsealed": partial(stopped, sealed=False)}
_JOBS = {job.__name__: job for job in (transfer, threads, mask, fill, rows, files)} | _STOPPED


def main(job: str, mib: int) -> None:
    data = table(mib)
    with weft.connect() as cluster:
        x = cluster.array(f"x{os.getpid()}", data.shape, data.dtype, replicas=2 if job in _STOPPED else 1)
        x[...] = data
        sample = _JOBS[job](x, data)
        x.delete(force=True)
    print(json.dumps(sample))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
