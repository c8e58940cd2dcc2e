"""Files with real content: what lies on a Debian machine, tables as NumPy and Parquet store them, a Redis heap."""

import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np

from harness.unavailable import Unavailable

_TREES = ("/usr/bin", "/usr/lib", "/usr/include", "/usr/share")
_START_S = 10.0


def debian_tree(path: Path, size_bytes: int) -> None:
    """Programs, libraries and texts, one after the other, as in an archive."""
    with path.open("wb") as file:
        for part in _files():
            if file.tell() >= size_bytes:
                break
            file.write(part.read_bytes())
    os.truncate(path, size_bytes)


def _files() -> Iterator[Path]:
    for tree in _TREES:
        for folder, _, names in os.walk(tree):
            for name in sorted(names):
                found = Path(folder, name)
                if found.is_file() and not found.is_symlink() and os.access(found, os.R_OK):
                    yield found


def _table(rows: int) -> dict[str, "np.ndarray"]:
    """Sales of a shop: when, which product of which customer, how many, at which price."""
    rng = np.random.default_rng(7)
    return {
        "at_ms": 1_700_000_000_000 + np.cumsum(rng.integers(1, 2_000, rows)),
        "product": rng.zipf(1.3, rows).clip(max=50_000),
        "customer": rng.integers(0, 200_000, rows),
        "price": rng.gamma(2.0, 20.0, rows).round(2),
    }


def numpy_files(path: Path, size_bytes: int) -> None:
    """The columns of a table, as `numpy.save` writes them."""
    with path.open("wb") as file:
        for column in _table(size_bytes // 32 + 1).values():
            np.save(file, column)
    os.truncate(path, size_bytes)


def parquet_file(path: Path, size_bytes: int) -> None:
    """The same table in Parquet's default format, which is compressed already."""
    try:
        import pyarrow
        from pyarrow import parquet
    except ImportError as error:
        raise Unavailable("pyarrow is not installed") from error
    with path.open("wb") as file:
        while file.tell() < size_bytes:
            parquet.write_table(pyarrow.table(_table(2_000_000)), file)
    os.truncate(path, size_bytes)


def redis_heap(path: Path, size_bytes: int) -> None:
    """The memory of a Redis that holds users as JSON."""
    if not shutil.which("redis-server"):
        raise Unavailable("redis-server is not installed")
    socket, rng = path.with_suffix(".socket"), random.Random(5)
    command = ["redis-server", "--port", "0", "--unixsocket", str(socket), "--save", ""]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=path.parent)
    try:
        ends_at = time.monotonic() + _START_S
        while not socket.exists():
            if time.monotonic() > ends_at:
                raise Unavailable("redis-server does not start")
            time.sleep(0.01)
        words = Path("/usr/share/dict/words")
        names = words.read_text().split() if words.exists() else [f"{rng.getrandbits(32):x}" for _ in range(5_000)]
        users = (
            {
                "id": number,
                "name": rng.choice(names),
                "mail": f"{rng.choice(names)}@example.org",
                "visits": number % 97,
            }
            for number in range(size_bytes // 200)
        )
        lines = "".join(f"SET user:{user['id']} '{json.dumps(user)}'\r\n" for user in users)
        subprocess.run(
            ["redis-cli", "-s", str(socket), "--pipe"], input=lines.encode(), check=True, capture_output=True
        )
        _copy_heap(process.pid, path, size_bytes)
    finally:
        process.terminate()
        process.wait()


def _copy_heap(pid: int, path: Path, size_bytes: int) -> None:
    """Copies a process's largest writable ranges."""
    ranges = []
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        span, rights, *_ = line.split()
        start, end = (int(part, 16) for part in span.split("-"))
        if rights.startswith("rw"):
            ranges.append((end - start, start))
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory, path.open("wb") as file:
        for length, start in sorted(ranges, reverse=True):
            memory.seek(start)
            while length > 0 and file.tell() < size_bytes and (part := memory.read(min(length, 1 << 20))):
                file.write(part)
                length -= len(part)
    os.truncate(path, size_bytes)


def random_bytes(path: Path, size_bytes: int) -> None:
    """Content that nothing can make smaller."""
    path.write_bytes(random.Random(3).randbytes(size_bytes))


CONTENTS: dict[str, Callable[[Path, int], None]] = {
    "Debian tree": debian_tree,
    "NumPy files": numpy_files,
    "Parquet file": parquet_file,
    "Redis heap": redis_heap,
    "random": random_bytes,
}
