"""Runs a command in a guest whose kernel has zram: `python -m benches.far.guest -- COMMAND`.

The guest boots Debian's newest kernel in QEMU, has no network, and reads this machine's programs and this checkout
through 9p. It needs the packages `qemu-system-x86`, `busybox-static` and `kmod`. Without /dev/kvm it has one emulated
CPU, whose clock counts instructions: other load does not disturb it, but caches and switches to the kernel cost
nothing.
"""

import argparse
import lzma
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

BUILD = Path(".build/zram").absolute()
MODULES = ("virtio_pci", "9pnet_virtio", "9p", "zram")
MEMORY_MIB = 2048
GUEST_S_MAX = 3600
_WITH_KVM = ("-accel", "kvm", "-cpu", "host", "-smp", "2")
# Without ERMS, a copy counts by words and not by bytes.
_EMULATED = ("-accel", "tcg", "-icount", "shift=0", "-cpu", "max,-erms,-fsrm")
_STATUS = "guest: the command ended with "

_INIT = """#!/busybox sh
for module in /modules/*; do /busybox insmod $module; done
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


def main() -> int:
    """Boot the guest, print what the command prints, and return its status."""
    parser = argparse.ArgumentParser(prog="python -m benches.far.guest")
    parser.add_argument("command", nargs="+")
    chosen = parser.parse_args()
    _unpack_kernel()
    folders = _outermost([Path("/usr"), Path("/etc"), Path(sys.base_prefix), Path(sys.prefix), Path.cwd()])
    settings = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("WEFT_BENCH_")]
    command = ["/usr/bin/env", "PATH=/usr/sbin:/usr/bin", "HOME=/tmp", *settings, "WEFT_BENCH_OUT=/tmp"]
    # Files are slow to read for the first time, and a coordinator has only seconds to start.
    warm_up = [sys.executable, "-c", "import weft.agent.__main__, weft.cli.run.command, weft.coordinator.__main__"]
    steps = [["cd", str(Path.cwd())], command + warm_up, command + chosen.command]
    job = "; ".join([*map(shlex.join, steps), f"echo {_STATUS}$?", "/busybox poweroff -f"])
    with tempfile.TemporaryDirectory() as name:
        root = _pack_root(Path(name), _INIT.format(folders=shlex.join(map(str, folders)), job=shlex.quote(job)))
        return _boot(root, folders)


def _outermost(folders: list[Path]) -> list[Path]:
    return sorted({folder for folder in folders if not set(folders) & set(folder.parents)})


def _unpack_kernel() -> None:
    """Keep the kernel, and its modules numbered in the order of loading."""
    if (BUILD / "kernel").exists():
        return
    (BUILD / "modules").mkdir(parents=True, exist_ok=True)
    listed = _output("apt-cache", "search", "--names-only", r"^linux-image-[0-9.]+(\+deb[0-9]+|-[0-9]+)-amd64$")
    releases = re.findall(r"^linux-image-(\S+)", listed, re.MULTILINE)
    release = max(releases, key=lambda name: [int(number) for number in re.findall(r"\d+", name)])
    with tempfile.TemporaryDirectory(dir=BUILD) as name:
        tree = Path(name)
        subprocess.run(["apt-get", "-qq", "download", f"linux-image-{release}"], cwd=tree, check=True)
        _output("dpkg-deb", "-x", next(tree.glob("*.deb")), tree)
        base = tree if (tree / "lib/modules").exists() else tree / "usr"
        _output("depmod", "-b", base, release)
        shown = _output("modprobe", "-d", base, "-S", release, "--show-depends", "--all", *MODULES)
        for number, path in enumerate(dict.fromkeys(re.findall(r"^insmod (\S+)", shown, re.MULTILINE))):
            content = Path(path).read_bytes()
            (BUILD / "modules" / f"{number:02}").write_bytes(lzma.decompress(content) if ".xz" in path else content)
        shutil.copy(tree / "boot" / f"vmlinuz-{release}", BUILD / "kernel")


def _output(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def _pack_root(folder: Path, init: str) -> Path:
    """Make the guest's first file system."""
    tree = folder / "tree"
    shutil.copytree(BUILD / "modules", tree / "modules")
    shutil.copy(shutil.which("busybox") or "busybox", tree / "busybox")
    (tree / "init").write_text(init)
    (tree / "init").chmod(0o755)
    subprocess.run(["sh", "-c", "find . | ./busybox cpio -o -H newc >../root 2>/dev/null"], cwd=tree, check=True)
    return folder / "root"


def _boot(root: Path, folders: list[Path]) -> int:
    command = [
        "timeout", str(GUEST_S_MAX), "qemu-system-x86_64", "-m", str(MEMORY_MIB),
        *(_WITH_KVM if os.access("/dev/kvm", os.W_OK) else _EMULATED),
        "-nographic", "-no-reboot", "-nodefaults", "-nic", "none", "-serial", "stdio",
        "-kernel", str(BUILD / "kernel"), "-initrd", str(root),
        "-append", "console=ttyS0 loglevel=1 panic=-1 mitigations=off",
    ]  # fmt: skip
    for number, folder in enumerate(folders):
        command += ["-virtfs", f"local,path={folder},mount_tag=folder{number},security_model=none,readonly=on"]
    status = 1
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as guest:
        for line in guest.stdout or ():
            print(line.rstrip(), flush=True)
            if line.startswith(_STATUS):
                status = int(line.removeprefix(_STATUS))
    return status


if __name__ == "__main__":
    sys.exit(main())
