"""The suite `arrays`: one client's bulk transfers, threads, selections and failover, over loopback TCP."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benches.hosts.content import ROW_BYTES
from benches.rounds import ROUNDS, Row, Sample, floor_path, floor_program, heading, in_turn, selected, shown
from harness.clusters import ENCRYPTED, Cluster

MIB = int(os.environ.get("WEFT_BENCH_ARRAY_MIB", "1024"))
_MASKED_MIB, _STOPPED_MIB = max(1, MIB // 4), max(4, MIB // 16)
_OPERATIONS = ("read", "write")
_FAILOVER_S = 2.0


def run() -> list[Row]:
    """Prints and returns the measured rows."""
    return [row for part in selected("WEFT_BENCH_ARRAY_PARTS", _PARTS) for row in _PARTS[part]()]


def encrypted() -> list[Row]:
    heading(f"an encrypted array of {MIB} MiB (floor: TCP with AES-GCM)")
    if not Path(floor_path("gcm")).exists():
        print("all of it is left out: the floor needs OpenSSL's headers; install libssl-dev and run `make floors`")
        return []
    return _transfers("encrypted", "≥ 0.85", lambda: dict.fromkeys(_OPERATIONS, floor_program("gcm", MIB)["gb_per_s"]))


def checksummed() -> list[Row]:
    def floor() -> Sample:
        return {operation: _plain_tcp(operation, MIB << 20, 1)["gb_per_s"] for operation in _OPERATIONS}

    heading(f"a checksummed array of {MIB} MiB (floor: plain TCP)")
    return _transfers("checksum", "≥ 0.90", floor, WEFT_ENCRYPTION="off")


def threads() -> list[Row]:
    heading(f"CPU time of the client's busiest thread ({MIB} MiB, encrypted, 8 lenders, 4 threads; floor: all threads)")
    rows = {(f"{kind} all", f"{kind} busiest"): Row(f"{kind}, busiest thread", "s", "≤ 0.40") for kind in _OPERATIONS}
    with _cluster(8, WEFT_TRANSFER_THREADS="4") as job:
        return _within_samples(rows, partial(job, "threads", MIB))


def mask() -> list[Row]:
    heading(f"a random mask of 50% on {_MASKED_MIB} MiB (encrypted, 2 lenders; floor: x[...][mask])")
    with _cluster(2) as job:
        return _within_samples({("all", "mask"): Row("x[mask]", "s", "≤ 1.50")}, partial(job, "mask", _MASKED_MIB))


def fill() -> list[Row]:
    heading(f"filling {MIB} MiB (encrypted, 2 lenders; floor: writing data)")
    rows = {("data", "zero"): Row("x[...] = 0", "s", ""), ("data", "scalar"): Row("x[...] = scalar", "s", "")}
    with _cluster(2) as job:
        return _within_samples(rows, partial(job, "fill", MIB))


def random_rows() -> list[Row]:
    def floor() -> Sample:
        one, batch = _plain_tcp("read", ROW_BYTES, 2_000), _plain_tcp("read", 256 * ROW_BYTES, 200)
        return {"one": one["p50_us"], "batch": batch["p50_us"]}

    heading("rows of 4 KiB (encrypted, 2 lenders; floor: one read of as many bytes over plain TCP)")
    rows = {"one": Row("one row", "µs", ""), "batch": Row("256 random rows", "µs", "")}
    with _cluster(2) as job:
        return in_turn(rows, floor, partial(job, "rows", _MASKED_MIB))


def files() -> list[Row]:
    heading(f"a .npy file of {MIB} MiB (encrypted, 2 lenders; floor: the slower of the disk and the transfer)")
    rows = {(f"{kind} floor", kind): Row(kind, "GB/s", "≥ 0.80") for kind in ("load", "save")}
    with _cluster(2) as job:
        return _within_samples(rows, partial(job, "files", MIB))


def stopped() -> list[Row]:
    def seconds(kind: str) -> float:
        # A new cluster each time, because the coordinator may have given up on the stopped lender.
        with Cluster(ENCRYPTED, 2, _STOPPED_MIB + 16) as host:
            lenders = (f"{name}={node.child.pid}" for name, node in host.nodes.items())
            return host.measure("benches.arrays.program", kind, _STOPPED_MIB, *lenders)["seconds"]

    heading(f"reading {_STOPPED_MIB} MiB with one of two replicas stopped by SIGSTOP (floor: the promised time)")
    rows = []
    for kind in ("sealed", "unsealed"):
        times = [seconds(kind) for _ in range(ROUNDS)]
        rows += shown(Row(f"{kind}, replica stopped", "s", "≤ 1.00", [_FAILOVER_S], times))
    return rows


_PARTS = {
    "encrypted": encrypted,
    "checksummed": checksummed,
    "threads": threads,
    "mask": mask,
    "fill": fill,
    "rows": random_rows,
    "files": files,
    "stopped": stopped,
}


@contextmanager
def _cluster(lenders: int, **settings: str) -> Iterator[Callable[[str, int], Sample]]:
    """Yields a function that runs a job. The capacity is for two arrays, because deletion is asynchronous."""
    with Cluster(ENCRYPTED | settings, lenders, 2 * MIB // lenders + 16) as host:
        yield partial(host.measure, "benches.arrays.program")


def _transfers(mode: str, bound: str, floor: Callable[[], Sample], **settings: str) -> list[Row]:
    """With one lender and one thread, Weft uses two CPUs, as the floor does."""
    found = []
    for name, lenders, limit in (("1 thread", 1, {"WEFT_TRANSFER_THREADS": "1"}), ("8 lenders", 8, {})):
        rows = {operation: Row(f"{mode} {operation}, {name}", "GB/s", bound) for operation in _OPERATIONS}
        with _cluster(lenders, **settings, **limit) as job:
            found += in_turn(rows, floor, partial(job, "transfer", MIB))
    return found


def _plain_tcp(operation: str, size_bytes: int, count: int) -> Sample:
    return floor_program("net", operation, size_bytes, count, "cubic", 0)


def _within_samples(rows: dict[tuple[str, str], Row], job: Callable[[], Sample]) -> list[Row]:
    """For jobs that measure their own floor. A row's key names the floor's figure and Weft's."""
    for _ in range(ROUNDS):
        sample = job()
        for (floor, weft), row in rows.items():
            row.floor.append(sample[floor])
            row.weft.append(sample[weft])
    return shown(*rows.values())
