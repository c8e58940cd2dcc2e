"""Checks `weft run --swap` with and without zswap, in a guest with cgroup v2 (`make test-zswap`).

It changes the kernel's settings and does not restore them, so it is not meant for a real machine.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from harness.clusters import lenders

MIB = 1 << 20
LOCAL_BYTES = 32 * MIB
DEADLINE_S = 600
PARAMETERS = Path("/sys/module/zswap/parameters")
WITHOUT_FLUSHER = ("setpriv", "--bounding-set", "-sys_resource")
PROGRAM = """
import json, os, zlib
group = "/sys/fs/cgroup" + open("/proc/self/cgroup").read().split("::")[1].strip()
def number(name):
    return int(open(f"{group}/memory.{name}").read())
blocks, sums, pool = [], [], 0
for _ in range(64):
    blocks.append(b"".join(os.urandom(1500).ljust(4096) for _ in range(256)))
    sums.append(zlib.crc32(blocks[-1]))
    pool = max(pool, number("zswap.current"))
assert [zlib.crc32(block) for block in blocks] == sums
print(json.dumps({"pool": pool, "pool_max": number("zswap.max"), "peak": number("peak")}))
"""


def swapped_out_pages() -> int:
    """The pages that were written to a swap device so far."""
    return int(Path("/proc/vmstat").read_text().partition("\npswpout ")[2].split()[0])


def run(environment: dict[str, str], *before: str) -> tuple[dict[str, int], str]:
    """Run a program with twice as much data as local memory. Return its figures and the messages."""
    sizes, pages = ("--local", str(LOCAL_BYTES), "--remote", "128MiB"), swapped_out_pages()
    command = [*before, sys.executable, "-m", "weft.cli", "run", "--swap", *sizes, "--", sys.executable, "-Sc", PROGRAM]
    done = subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout) | {"written": (swapped_out_pages() - pages) * 4096}
    print(figures, done.stderr, flush=True)
    assert figures["peak"] <= 1.25 * LOCAL_BYTES
    assert figures["written"] > 0, "what does not fit the pool goes to the lenders"
    return figures, done.stderr


def main() -> None:
    with lenders(256) as environment:
        (PARAMETERS / "enabled").write_text("N")
        figures, _ = run(environment)
        assert (figures["pool_max"], figures["pool"]) == (0, 0)

        (PARAMETERS / "enabled").write_text("Y")
        figures, messages = run(environment)
        assert figures["pool_max"] // MIB == LOCAL_BYTES // 5 // MIB
        assert MIB < figures["pool"] < figures["pool_max"] + MIB
        assert "CAP_SYS_RESOURCE" not in messages

        figures, messages = run(environment, *WITHOUT_FLUSHER)
        assert (figures["pool_max"], "CAP_SYS_RESOURCE" in messages) == (0, True)


if __name__ == "__main__":
    main()
