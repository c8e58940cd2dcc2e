"""A small Linux for virtual machines: this distribution's kernel, and a root file system of busybox and one script.

The script fills files with random bytes and checks them again and again. Each check prints a line.
"""

import gzip
import io
import shutil
import subprocess
from pathlib import Path
from typing import Final, Self

from msgspec import Struct

from weft.runtime.command_failed import CommandFailed

_PACKAGE: Final = "linux-image-cloud-amd64"
_APT_S: Final = 120.0
_INIT: Final = """#!/busybox sh
/busybox mkdir -p /bin /proc /dev /files && /busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
mount -t tmpfs -o size=95% files /files
dd if=/dev/urandom of=/files/part bs=1M count=8 2>/dev/null
for part in $(seq $((ballast / 8))); do cat /files/part >>/files/ballast; done
rm /files/part
for file in $(seq $files); do
  dd if=/dev/urandom of=/files/$file bs=64k count=16 2>/dev/null
  md5sum /files/$file >/files/$file.sum
done
echo "filled $files files"
check() {
  number=$1
  while true; do
    if md5sum -c /files/$((number % files + 1)).sum >/dev/null 2>&1; then result=right; else result=WRONG; fi
    echo "check $number $result"
    number=$((number + 2))
    sleep $rest
  done
}
check 0 &
check 1
"""
"""Its variables are words of the kernel's command line: two processes check `files` of 1 MiB, with a `rest` after each,
and `ballast` in MiB is only written.
"""


class SmallLinux(Struct, frozen=True, kw_only=True):
    """What QEMU boots."""

    kernel: Path
    root: Path

    @classmethod
    def make(cls, folder: Path) -> Self:
        """Make it in a folder, or find it there. Raises CommandFailed with what is missing."""
        made = cls(kernel=folder / "kernel", root=folder / "root.gz")
        if made.root.exists():
            return made
        busybox = shutil.which("busybox")
        if busybox is None:
            raise CommandFailed("`busybox` is not installed; on Debian it is in the package busybox-static")
        folder.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(_find_kernel(folder), made.kernel)
        files = {"busybox": Path(busybox).read_bytes(), "init": _INIT.encode()}
        # Written last, as the sign that all is there.
        made.root.write_bytes(gzip.compress(_archive(files), compresslevel=1))
        return made

    def arguments(self, memory_mib: int, files: int, *, ballast_mib: int = 0, rest_s: float = 0.0) -> list[str]:
        """QEMU's arguments for a machine with two processors that checks so many files."""
        return [
            *("-M", "pc", "-accel", "tcg,thread=multi", "-cpu", "qemu64", "-smp", "2", "-m", str(memory_mib)),
            *("-display", "none", "-nodefaults", "-no-reboot", "-serial", "stdio"),
            *("-kernel", str(self.kernel), "-initrd", str(self.root)),
            *("-append", f"console=ttyS0 quiet panic=-1 files={files} ballast={ballast_mib} rest={rest_s}"),
        ]


def _find_kernel(folder: Path) -> Path:
    """The newest kernel of this machine, or one that the distribution has."""
    installed = [path for path in Path("/boot").glob("vmlinuz-*") if _is_readable(path)]
    if installed:
        return max(installed, key=lambda path: path.stat().st_mtime)
    apt = shutil.which("apt-get")
    if apt is None:
        raise CommandFailed("this machine has no kernel at /boot/vmlinuz-*, and no apt-get that could fetch one")
    try:
        shown = _run("apt-cache", "depends", _PACKAGE)
        package = next(line.split()[-1] for line in shown.splitlines() if "Depends: linux-image" in line)
        _run("apt-get", "-qq", "download", package, folder=folder)
        (downloaded,) = folder.glob("linux-image-*.deb")
        _run("dpkg-deb", "-x", str(downloaded), str(folder / "package"))
        kernel = next((folder / "package" / "boot").glob("vmlinuz-*")).rename(folder / "fetched")
        shutil.rmtree(folder / "package")
        downloaded.unlink()
    except (StopIteration, ValueError, OSError, subprocess.SubprocessError) as error:
        raise CommandFailed(f"no kernel could be fetched with apt-get ({error}); install {_PACKAGE}") from error
    return kernel


def _is_readable(path: Path) -> bool:
    try:
        with path.open("rb"):
            return True
    except OSError:
        return False


def _run(*command: str, folder: Path | None = None) -> str:
    done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=_APT_S, cwd=folder)  # noqa: S603
    return done.stdout


def _archive(files: dict[str, bytes]) -> bytes:
    """Executable files as an archive for the kernel: cpio(5), the `newc` kind."""
    archive = io.BytesIO()
    # The first process gets a terminal only if this device exists at the start.
    entries = [("dev", 0o040755, b"", (0, 0)), ("dev/console", 0o020600, b"", (5, 1))]
    entries += [(name, 0o100755, content, (0, 0)) for name, content in files.items()]
    for number, (name, mode, content, device) in enumerate([*entries, ("TRAILER!!!", 0, b"", (0, 0))], start=1):
        fields = (number, mode, 0, 0, 1, 0, len(content), 0, 0, *device, len(name) + 1, 0)
        for part in (b"070701" + b"".join(b"%08X" % field for field in fields) + name.encode() + b"\0", content):
            archive.write(part)
            archive.write(b"\0" * (-archive.tell() % 4))
    return archive.getvalue()
