"""Runs a command from this checkout in a guest with an older kernel, as an ordinary user."""

import compileall
import os
import shlex
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.guests.emulated_machine import COUNTING_CLOCK, follow_guest, start_guest

USER = 65534
_DISK_BYTES = 4 << 30  # The file is sparse.
_MODULES = ("virtio_blk", "ext4", "crc32c_generic", "fuse")
_TOOL_S = 60

# /tmp is on the disk, as on most servers: tmpfs has no O_DIRECT before Linux 6.6.
_SETUP = f"""
mkdir -p /dev/shm /dev/pts /run /var/tmp /home/user /mnt
mount -t tmpfs -o mode=1777 shm /dev/shm
mount -t devpts -o ptmxmode=666 devpts /dev/pts
mount -t ext4 -o nobarrier,noinit_itable /dev/vda /tmp
chmod 1777 /tmp /var/tmp
chown {USER}:{USER} /home/user
# The tests of this crate make their scratch files in its folder.
cp -a rust/sys /tmp/.sys; chmod 1777 /tmp/.sys; mount --bind /tmp/.sys rust/sys
ln -s fd/0 /dev/stdin; ln -s fd/1 /dev/stdout; ln -s fd/2 /dev/stderr
/busybox hostname localhost
ulimit -H -n 524288; ulimit -H -l unlimited
"""


@dataclass(frozen=True)
class Guest:
    """How a guest is set up."""

    series: str
    as_root: bool = False
    with_sysctl: bool = True
    """Whether `vm.unprivileged_userfaultfd` is 1."""
    kvm: bool = False
    """Off by default: some nested hypervisors offer a KVM in which these kernels hang at boot."""
    real_clock: bool = False
    """Without KVM, the clock counts instructions unless this is set, so that slow emulation misses no deadline."""
    cpus: int = 1
    memory_mib: int = 4096
    deadline_s: float = 1800
    modules: Sequence[str] = ()
    """Further kernel modules to load."""

    def run(self, command: Sequence[str], prefix: str = "") -> int:
        """Boot the guest, print the command's lines after `prefix`, and return its status."""
        with tempfile.TemporaryDirectory() as name:
            disk = _make_disk(Path(name, "disk"))
            flags = ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"]
            flags += [] if self.real_clock or self.kvm else COUNTING_CLOCK
            with start_guest(
                self._script(command),
                Path(name),
                modules=[*_MODULES, *self.modules],
                cpus=self.cpus,
                memory_mib=self.memory_mib,
                qemu_flags=flags,
                series=self.series,
                emulated=not self.kvm,
            ) as guest:
                return follow_guest(guest, self.deadline_s, prefix)

    def _script(self, command: Sequence[str]) -> str:
        settings = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("WEFT_")]
        path = f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/usr/sbin"
        user = [] if self.as_root else ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        # The pipe belongs to the user, who may open it again as /dev/stdout. Programs see no terminal in it.
        piped = ["bash", "-o", "pipefail", "-c", '"$@" </dev/null 2>&1 | cat', "-", *command]
        settings += ["HOME=/home/user", "LANG=C.UTF-8", f"PATH={path}", "HYPOTHESIS_STORAGE_DIRECTORY=/tmp/hypothesis"]
        started = [*user, "env", *settings, *piped]
        return f"{_SETUP}echo {int(self.with_sysctl)} >/proc/sys/vm/unprivileged_userfaultfd\n{shlex.join(started)}"


def compile_bytecode() -> None:
    """Call this before guests run.

    A guest cannot write to the checkout, so each of its processes would compile every module again.
    """
    for folder in ("python", "harness", "tests", "benches", sysconfig.get_path("purelib")):
        compileall.compile_dir(folder, quiet=2)


def _make_disk(path: Path) -> Path:
    path.touch()
    os.truncate(path, _DISK_BYTES)
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-m0", "-O", "^has_journal", path], check=True, timeout=_TOOL_S)
    return path
