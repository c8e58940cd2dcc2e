"""Batches of 256 random rows from one other process over loopback TCP: one-sided MPI compared with Weft.

`mpiexec -n 2 python -m benches.arrays.mpi_rows MIB` is MPI's side. Its target busy-polls, so it has only one, and runs
only during its own turn.
"""

import json
import statistics
import sys
import time
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import numpy as np

from benches.hosts.content import ROW_BYTES, table
from benches.hosts.worker import BATCH_ROWS, received_bytes
from benches.rounds import Row, Sample, heading, in_turn
from harness import network
from harness.clusters import DEADLINE_S, ENCRYPTED, Cluster, Host, reply
from harness.unavailable import Unavailable

_BATCHES = 100
# UCX cannot connect through `lo`. Traffic to the address of `eth0` also passes over loopback.
_TCP_ONLY = {"MPIR_CVAR_NOLOCAL": "1", "UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "eth0", "FI_PROVIDER": "tcp"}
_NETWORK_MODULES = ("ucx", "ofi")


def compared(mib: int) -> list[Row]:
    heading(f"{BATCH_ROWS} random rows of 4 KiB from {mib} MiB (floor: MPI's Win.Get over TCP, unprotected)")
    if not find_spec("mpi4py"):
        raise Unavailable("it needs the packages of benches/arrays/requirements.txt")
    rows = []
    for mode, encryption in (("checksums", "off"), ("encrypted", "on")):
        with (
            network.link(),
            Cluster(ENCRYPTED | {"WEFT_ENCRYPTION": encryption}, 1, 2 * mib + 16, network.LENDER) as host,
        ):
            weft = partial(host.measure, "benches.arrays.program", "rows", mib)
            rows += in_turn({"batch": Row(f"rows, {mode}, MPI", "µs", "")}, partial(_fastest_mpi, host, mib), weft)
    return rows


def _fastest_mpi(host: Host, mib: int) -> Sample:
    mpiexec = str(Path(sys.executable).with_name("mpiexec"))
    command = (mpiexec, "-launcher", "fork", "-hosts", "127.0.0.1", "-n", "2", sys.executable, "-m", __name__, str(mib))
    times: list[float] = []
    for module in _NETWORK_MODULES:
        child = host.run(f"MPI over {module}", *command, environment=_TCP_ONLY | {"MPIR_CVAR_CH4_NETMOD": module})
        times += reply(child).values()
        child.wait(DEADLINE_S)
    return {"batch": min(times)}


def main(mib: int) -> None:
    from mpi4py import MPI

    def each_row(picks: list[int]) -> None:
        for into, pick in zip(out, picks, strict=True):
            window.Get([into, MPI.BYTE], 1, (pick, ROW_BYTES, MPI.BYTE))
        window.Flush(1)

    def indexed(picks: list[int]) -> None:
        layout = row.Create_indexed_block(1, picks).Commit()
        window.Get([out, MPI.BYTE], 1, (0, 1, layout))
        window.Flush(1)
        layout.Free()

    data, row = table(mib), MPI.BYTE.Create_contiguous(ROW_BYTES)
    out = np.zeros((BATCH_ROWS, data.shape[1]), data.dtype)
    window = MPI.Win.Create(data, ROW_BYTES, comm=MPI.COMM_WORLD)
    if MPI.COMM_WORLD.rank == 0:
        sample, random = {}, np.random.default_rng(1)
        window.Lock(1, MPI.LOCK_SHARED)
        for get in (each_row, indexed):
            before, times = received_bytes("lo"), []
            for picks in random.integers(len(data), size=(_BATCHES, BATCH_ROWS)).tolist():
                began = time.perf_counter()
                get(picks)
                times.append(time.perf_counter() - began)
            assert np.array_equal(out, data[picks]), "wrong bytes"
            assert received_bytes("lo") - before >= _BATCHES * out.nbytes, "MPI did not use TCP"
            sample[get.__name__] = 1e6 * statistics.median(times)
        window.Unlock(1)
        print(json.dumps(sample), flush=True)
    MPI.COMM_WORLD.Barrier()
    window.Free()


if __name__ == "__main__":
    main(int(sys.argv[1]))
