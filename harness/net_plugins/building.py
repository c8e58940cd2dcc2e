"""Compiles the plugins. `python -m harness.net_plugins.building LIBNCCL PLUGIN` makes one of NVIDIA's library."""

import subprocess
import sys
from pathlib import Path
from typing import Final

HERE: Final = Path(__file__).parent


def build_strict(folder: Path, *, direct: bool) -> Path:
    """Compile the strict plugin, which unpacks unless it is `direct`."""
    return _compile("strict.c", folder / f"libstrict_{int(direct)}.so", f"-DDIRECT={int(direct)}")


def build_socket(libnccl: Path, plugin: Path) -> Path:
    """Compile a plugin that exports the Socket transport of NCCL 2.21.5."""
    listed = subprocess.run(["nm", str(libnccl)], check=True, capture_output=True, text=True, timeout=120).stdout
    offsets = {line.split()[-1]: line.split()[0] for line in listed.splitlines() if line}
    table, get_device = f"-DTABLE=0x{offsets['ncclNetSocket']}", f"-DGET_DEVICE=0x{offsets['cudaGetDevice']}"
    return _compile("nccl_socket.c", plugin, f'-DLIBRARY="{libnccl.resolve()}"', table, get_device)


def _compile(source: str, library: Path, *definitions: str) -> Path:
    flags = ["-O2", "-g", "-shared", "-fPIC", "-pthread", "-std=gnu23", "-Wall", "-Wextra", "-Werror"]
    subprocess.run(["cc", *flags, *definitions, str(HERE / source), "-o", str(library), "-ldl"], check=True, timeout=60)
    return library


if __name__ == "__main__":
    build_socket(Path(sys.argv[1]), Path(sys.argv[2]))
