"""How long one page of a swap area takes: from a disk, from lenders, and from lenders through a loop device.

`weft run` needs the loop device, because the kernel swaps only to block devices. What it adds is the kernel's own time.
"""

import mmap
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import weft
from benches.far.suite import Environment
from benches.rounds import figure

PAGE_BYTES = 4096
READS = 3000
MOUNTED_S_MAX = 20
END_S_MAX = 20
REGION = "pages"


def show_page_times(folder: Path, size_bytes: int, environment: Environment) -> None:
    """Print the median time of a random read of each kind, without caches."""
    disk = folder / "pages"
    disk.write_bytes(os.urandom(size_bytes))
    with _mounted(size_bytes, environment) as file, _loop_device(file) as device:
        times = [figure(_read_us(path, size_bytes)) for path in (disk, file, device)]
    disk.unlink()
    print(
        f"one page: {times[0]} µs from the disk, {times[1]} from a lender, {times[2]} with the loop device", flush=True
    )


def _read_us(path: Path, size_bytes: int) -> float:
    into = mmap.mmap(-1, PAGE_BYTES)
    file = os.open(path, os.O_RDONLY | os.O_DIRECT)
    took = []
    for _ in range(READS):
        page = random.randrange(size_bytes // PAGE_BYTES)
        started = time.perf_counter_ns()
        os.preadv(file, [into], page * PAGE_BYTES)
        took.append(time.perf_counter_ns() - started)
    os.close(file)
    return statistics.median(took) / 1000


@contextmanager
def _mounted(size_bytes: int, environment: Environment) -> Iterator[Path]:
    """A region with content, as a file."""
    with (
        weft.connect(environment["WEFT_COORDINATOR"], secret=environment["WEFT_SECRET"]) as cluster,
        tempfile.TemporaryDirectory() as folder,
    ):
        region = cluster.region(REGION, size_bytes)
        with region.attach("exclusive") as attachment:
            attachment.write(0, os.urandom(size_bytes))
        command = [sys.executable, "-m", "weft.cli", "mount", REGION, folder]
        mount = subprocess.Popen(command, env=os.environ | environment, stdout=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + MOUNTED_S_MAX
            while not os.path.ismount(folder) and time.monotonic() < deadline:
                time.sleep(0.05)
            yield Path(folder) / REGION
        finally:
            mount.terminate()
            mount.wait(END_S_MAX)
            region.delete()


@contextmanager
def _loop_device(file: Path) -> Iterator[Path]:
    command = ["losetup", "--direct-io=on", "--read-only", "--find", "--show", str(file)]
    device = subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    try:
        yield Path(device)
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)
