"""How long one page of a swap area takes: from a disk, from lenders, and from lenders through a loop device.

`weft run` needs the loop device, because the kernel swaps only to block devices. What it adds is the kernel's own time.
"""

import mmap
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import weft
from benches.rounds import OUT, figure
from harness.clusters import STEADY, Cluster
from harness.swap import require_weft_swap
from harness.waiting import wait_until

PAGE_BYTES = 4096
SIZE_BYTES = 64 << 20
READS = 3000
REGION = "pages"


def show_page_times() -> None:
    """Print the median time of a random read of each kind, without caches."""
    require_weft_swap()
    OUT.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=OUT) as folder, _mounted() as file, _loop_device(file) as device:
        (disk := Path(folder, "pages")).write_bytes(os.urandom(SIZE_BYTES))
        times = [figure(_read_us(path)) for path in (disk, file, device)]
    print(f"\none page: {times[0]} µs from the disk, {times[1]} from a lender, {times[2]} with the loop device")


def _read_us(path: Path) -> float:
    into = mmap.mmap(-1, PAGE_BYTES)
    file = os.open(path, os.O_RDONLY | os.O_DIRECT)
    took = []
    for _ in range(READS):
        page = random.randrange(SIZE_BYTES // PAGE_BYTES)
        started = time.perf_counter_ns()
        os.preadv(file, [into], page * PAGE_BYTES)
        took.append(time.perf_counter_ns() - started)
    os.close(file)
    return statistics.median(took) / 1000


@contextmanager
def _mounted() -> Iterator[Path]:
    """A region with content, as a file."""
    with Cluster(STEADY, 2, SIZE_BYTES >> 20) as host, weft.connect(host.url, secret=host.secret) as cluster:
        with cluster.region(REGION, SIZE_BYTES).attach("exclusive") as attachment:
            attachment.write(0, os.urandom(SIZE_BYTES))
        (folder := host.folder / "mounted").mkdir()
        host.start("mount", "-m", "weft.cli", "mount", REGION, str(folder))
        wait_until(folder.is_mount)
        yield folder / REGION


@contextmanager
def _loop_device(file: Path) -> Iterator[Path]:
    command = ["losetup", "--direct-io=on", "--read-only", "--find", "--show", str(file)]
    device = subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    try:
        yield Path(device)
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)
