"""Runs a command in a guest whose kernel has zram, zswap and cgroup v2: `python -m harness.guests -- COMMAND`.

Without /dev/kvm the guest has one emulated CPU, whose clock counts instructions. Other load does not disturb that
clock, but caches and switches to the kernel cost nothing on it. Its /dev/vda is an empty disk.
"""

import argparse
import os
import shlex
import sys
import tempfile
from pathlib import Path

from harness.guests.emulated_machine import COUNTING_CLOCK, follow_guest, start_guest, uses_kvm

MEMORY_MIB = 2048
_DISK_BYTES = 8 << 30
GUEST_S_MAX = 3600
_MODULES = ("zram", "loop", "fuse", "lzo", "virtio_blk", "ext4", "crc32c_generic")


def main() -> int:
    """Boot the guest, print what the command prints, and return its status."""
    parser = argparse.ArgumentParser(prog="python -m harness.guests")
    parser.add_argument("command", nargs="+")
    settings = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("WEFT_BENCH_")]
    steps = [
        # Files are slow to read for the first time, and a coordinator has only seconds to start.
        [sys.executable, "-c", "import weft.agent.__main__, weft.cli.run, weft.coordinator.__main__"],
        ["env", *settings, "WEFT_BENCH_OUT=/tmp", *parser.parse_args().command],
    ]
    cpus, clock = (2, ()) if uses_kvm() else (1, COUNTING_CLOCK)
    script = "\n".join(map(shlex.join, steps))
    with tempfile.TemporaryDirectory() as name, tempfile.NamedTemporaryFile(dir="/var/tmp") as disk:
        disk.truncate(_DISK_BYTES)
        flags = (*clock, "-drive", f"file={disk.name},format=raw,if=virtio")
        with start_guest(
            script, Path(name), modules=_MODULES, cpus=cpus, memory_mib=MEMORY_MIB, qemu_flags=flags
        ) as guest:
            return follow_guest(guest, GUEST_S_MAX)


if __name__ == "__main__":
    sys.exit(main())
