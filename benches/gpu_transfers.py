"""Transfers of GPU memory compared with the same transfers of host memory: `python -m benches.gpu_transfers`.

Two processes use loopback TCP. Without a GPU, a double of its driver copies with the same CPUs. The ratio then shows
the highest possible cost of the pinned buffers.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benches.rounds import ROUNDS, beside, paired
from harness.gpu.driver import VARIABLE, Driver, GpuArray, build_double
from harness.gpu.owner import SECRET
from weft.dataplane.endpoint import Advert, Endpoint, Peer

SIZES = (64 << 10, 1 << 20, 64 << 20)
MOVED_BYTES = 128 << 20
WAYS = [("cpu", "cpu"), ("gpu", "cpu"), ("cpu", "gpu"), ("gpu", "gpu")]


class Owner:
    """A process that shares memory of one kind, and the connection to it."""

    def __init__(self, stack: ExitStack, endpoint: Endpoint, kind: str) -> None:
        command = [sys.executable, "-m", "harness.gpu.owner", kind, str(SIZES[-1])]
        told = json.loads(stack.enter_context(beside(command)))
        self.peer: Peer = stack.enter_context(endpoint.connect(bytes.fromhex(told["metadata"])))
        self.advert = Advert(bytes.fromhex(told["advert"]))

    def rate(self, verb: str, memory: Any, size: int) -> float:
        """GB/s of transfers of this size, with eight in progress at a time."""
        move, count = getattr(self.peer, verb), max(1, MOVED_BYTES // size)
        began = time.perf_counter()
        running = [move(self.advert, memory) for _ in range(min(8, count))]
        for _ in range(count - len(running)):
            running.pop(0).wait()
            running.append(move(self.advert, memory))
        for transfer in running:
            transfer.wait()
        return count * size / (time.perf_counter() - began) / 1e9


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        if VARIABLE not in os.environ:
            os.environ[VARIABLE] = str(build_double(Path(folder)))
        driver = Driver()
        with Endpoint.listen(secret=SECRET, transport="tcp") as endpoint, ExitStack() as stack:
            owners = {kind: Owner(stack, endpoint, kind) for kind in ("cpu", "gpu")}
            print("on a double of CUDA's driver" if driver.is_double else "on this machine's GPU")
            print(f"{'GB/s (theirs, ours)':24}" + "".join(f"{f'{theirs}, {ours}':>18}" for theirs, ours in WAYS))
            for size in SIZES:
                local = {"cpu": bytearray(size), "gpu": GpuArray(driver, size)}
                for verb in ("read", "write"):
                    rates: dict[tuple[str, str], list[float]] = {way: [] for way in WAYS}
                    for _ in range(ROUNDS + 1):
                        for theirs, ours in WAYS:
                            rates[theirs, ours].append(owners[theirs].rate(verb, local[ours], size))
                    plain = rates["cpu", "cpu"][1:]
                    shown = []
                    for way in WAYS:
                        ratio = paired(rates[way][1:], plain)
                        shown.append(f"{statistics.median(rates[way][1:]):>10.2f} ({ratio:.2f})")
                    print(f"{f'{verb} {size >> 10} KiB':24}" + "".join(f"{one:>18}" for one in shown), flush=True)


if __name__ == "__main__":
    main()
