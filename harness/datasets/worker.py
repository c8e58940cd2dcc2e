"""A reader on one host. Each input line is a JSON list of a function and its arguments, and gets a JSON reply."""

import json
import random
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import fsspec

import weft
from harness.datasets.servers import BUCKET

_READ_BYTES = 1 << 20
_START_S = 120


def upload(folder: str) -> dict[str, float]:
    s3, deadline_s = fsspec.filesystem("s3"), time.monotonic() + _START_S
    while True:
        try:
            s3.makedirs(BUCKET, exist_ok=True)
            s3.put(f"{folder}/", BUCKET, recursive=True, batch_size=8)
            return {"files": len(s3.find(BUCKET))}
        except Exception:  # The server is still starting.
            if time.monotonic() > deadline_s:
                raise
            time.sleep(0.5)


def epoch(url: str, options: dict[str, Any], threads: int, seed: int = 0) -> dict[str, float]:
    """List the files at or below a URL, and read them in a shuffled order. The checksum does not depend on that."""
    system, root = fsspec.url_to_fs(url, **options)

    def read(path: str) -> int:
        checksum = 0
        with system.open(path) as file:
            while part := file.read(_READ_BYTES):
                checksum = zlib.crc32(part, checksum)
        return checksum

    began_s = time.monotonic()
    system.invalidate_cache()
    random.Random(seed).shuffle(paths := system.find(root))
    with ThreadPoolExecutor(threads) as pool:
        checksum = sum(pool.map(read, paths))
    return {"seconds": time.monotonic() - began_s, "files": len(paths), "checksum": checksum}


def scan(url: str, options: dict[str, Any]) -> dict[str, float]:
    """Read one file into a reused buffer."""
    system, path = fsspec.url_to_fs(url, **options)
    buffer, size_bytes, began_s = bytearray(4 * _READ_BYTES), 0, time.monotonic()
    with system.open(path) as file:
        while count := file.readinto(buffer):
            size_bytes += count
    return {"rate": size_bytes / (time.monotonic() - began_s) / 1e9}


def scan_cache(mib: int) -> dict[str, float]:
    """The floor of `scan`: as many bytes from a plain cache, in calls of the same size."""
    with weft.connect().cache("floor", timeout=3) as cache:
        buffers = [bytearray(_READ_BYTES // 4) for _ in range(16)]
        calls = [[f"{call}/{number}" for number in range(16)] for call in range(mib // 4)]
        assert all(all(cache.put(keys, buffers)) for keys in calls)
        began_s = time.monotonic()
        assert all(all(cache.get(keys, buffers)) for keys in calls)
        return {"rate": (mib << 20) / (time.monotonic() - began_s) / 1e9}


def stat_all(folder: str) -> dict[str, float]:
    return {"files": sum(path.is_file() for path in Path(folder).rglob("*"))}


if __name__ == "__main__":
    print(json.dumps({"ready": 1}))
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(globals()[name](*arguments)))
