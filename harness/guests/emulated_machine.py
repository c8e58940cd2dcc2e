"""A guest in QEMU with one of Debian's kernels: the newest for zram or RDMA in software, or an older series.

The guest reads this machine's programs and this checkout through 9p, and writes only to its own memory. It reaches no
network of this machine. Without /dev/kvm its CPUs are emulated, and its times mean little.
"""

import lzma
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from harness.guests.debian_kernels import unpacked_kernel

ENDED = "guest: the command ended with "
"""The guest prints this and the status at the end."""

COUNTING_CLOCK = ("-icount", "shift=0", "-cpu", "max,-erms,-fsrm")
"""QEMU's flags for a clock that counts instructions. Without ERMS, a copy counts by words and not by bytes."""

_MODULES = ("virtio_pci", "9pnet_virtio", "9p")
_TOOLS = {"qemu-system-x86_64": "qemu-system-x86", "busybox": "busybox-static", "depmod": "kmod", "apt-get": "apt"}
_TOOL_S = 600

_INIT = """#!/busybox sh
for module in /modules/*; do /busybox insmod $module 2>/dev/null; done
/busybox mkdir /new && /busybox mount -t tmpfs -o mode=755 root /new && cd /new
/busybox mkdir proc sys dev && /busybox mkdir -m 1777 tmp
for name in bin sbin lib lib64; do /busybox ln -s usr/$name $name; done
/busybox mount -t proc proc proc && /busybox mount -t sysfs sys sys && /busybox mount -t devtmpfs dev dev
/busybox mount -t cgroup2 groups sys/fs/cgroup && echo +memory >sys/fs/cgroup/cgroup.subtree_control
/busybox ln -s /proc/self/fd dev/fd && /busybox ip link set lo up
number=0
for folder in {folders}; do
    /busybox mkdir -p .$folder
    /busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 folder$number .$folder
    number=$((number + 1))
done
/busybox cp /busybox . && exec /busybox switch_root . /busybox sh -c {job}
"""


def uses_kvm() -> bool:
    """Whether guests get real CPUs. `WEFT_BENCH_KVM=off` is for nested hypervisors whose KVM cannot boot them."""
    return os.environ.get("WEFT_BENCH_KVM") != "off" and os.access("/dev/kvm", os.R_OK | os.W_OK)


def start_guest(
    script: str,
    folder: Path,
    *,
    modules: Sequence[str],
    cpus: int,
    memory_mib: int,
    qemu_flags: Sequence[str] = (),
    series: str | None = None,
    emulated: bool = False,
) -> "subprocess.Popen[str]":
    """Boot a guest that runs a shell script in this directory, and then switches itself off. The caller ends it in
    time.

    `folder` is an empty one, for the guest's first file system. The guest's console is the process's output.
    `series` selects an older kernel, such as "5.10". `emulated` avoids KVM where it exists.
    """
    if missing := [package for tool, package in _TOOLS.items() if shutil.which(tool) is None]:
        raise SystemExit(f"weft: a guest needs Debian's packages {' '.join(missing)}")
    kernel = unpacked_kernel(series)
    wanted = {Path("/usr"), Path("/etc"), Path(sys.base_prefix), Path(sys.prefix), Path.cwd()}
    wanted |= {Path(built) for built in [os.environ.get("CARGO_TARGET_DIR")] if built}
    shared = sorted(one for one in wanted if not wanted & set(one.parents))
    job = f"export PATH=/usr/sbin:/usr/bin HOME=/tmp; cd {shlex.quote(str(Path.cwd()))}; "
    job += f"/bin/sh -ec {shlex.quote(script)}"
    job += f"; echo {ENDED}$?; /busybox poweroff -f"
    init = _INIT.format(folders=shlex.join(map(str, shared)), job=shlex.quote(job))
    root = _pack_root(folder, init, kernel.load_order([*_MODULES, *modules]))
    # With a thread for each CPU, QEMU 7.2 can run code that the kernel has just patched away, and the guest panics.
    accelerator = "kvm" if uses_kvm() and not emulated else "tcg,thread=single"
    command = [
        "qemu-system-x86_64", "-accel", accelerator, "-cpu", "max", "-smp", str(cpus),
        "-m", str(memory_mib), "-nographic", "-no-reboot", "-nodefaults", "-serial", "stdio", *qemu_flags,
        "-kernel", str(kernel.image), "-initrd", str(root),
        "-append", "console=ttyS0 quiet panic=-1 mitigations=off net.ifnames=0",
    ]  # fmt: skip
    for number, one in enumerate(shared):
        command += [
            "-virtfs",
            f"local,path={one},mount_tag=folder{number},security_model=none,readonly=on,multidevs=remap",
        ]
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    )


def follow_guest(guest: "subprocess.Popen[str]", deadline_s: float, prefix: str = "") -> int:
    """Print the guest's console until it switches off, and return its script's status. Kill it at the deadline."""
    status, ends_s = None, time.monotonic() + deadline_s
    deadline = threading.Timer(deadline_s, guest.kill)
    deadline.start()
    try:
        for line in guest.stdout or ():
            print(f"{prefix}{without_escapes(line)}\n", end="", flush=True)
            if found := re.search(rf"{ENDED}(\d+)", line):
                status = int(found[1])
    finally:
        deadline.cancel()
        guest.kill()
    if status is None:
        reason = f"was killed after {deadline_s:.0f} s" if time.monotonic() >= ends_s else "stopped"
        print(f"{prefix}weft: the guest {reason}, before its command had finished", flush=True)
    return 1 if status is None else status


def without_escapes(line: str) -> str:
    """A line of the console without the control sequences with which the firmware clears the screen."""
    return re.sub(r"\x1b(c|\[[?\d]*[a-zA-Z])", "", line).rstrip()


def _pack_root(folder: Path, init: str, modules: Sequence[Path]) -> Path:
    """Make the guest's first file system."""
    files = folder / "files"
    (files / "modules").mkdir(parents=True)
    for number, module in enumerate(modules):
        content = module.read_bytes()
        (files / "modules" / f"{number:03}").write_bytes(
            lzma.decompress(content) if module.suffix == ".xz" else content
        )
    shutil.copy(shutil.which("busybox") or "", files / "busybox")
    (files / "init").write_text(init)
    (files / "init").chmod(0o755)
    subprocess.run(
        "find . | busybox cpio -o -H newc >../root 2>/dev/null", shell=True, cwd=files, check=True, timeout=_TOOL_S
    )
    return folder / "root"
