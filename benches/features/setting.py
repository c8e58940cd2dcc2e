"""What the cases of all interfaces use."""

import os
from pathlib import Path
from typing import NamedTuple

import numpy as np

import weft
from benches.features.servers import Manager
from harness.clusters import Cluster

SIZES = {"1 KiB": 1 << 10, "64 MiB": 64 << 20}
MANAGER = "multiprocessing manager"
SYNCED = "local file, synced"


class Setting(NamedTuple):
    """A cluster with its processes, the alternatives' server, and a local folder."""

    cluster: weft.Cluster
    host: Cluster
    manager: Manager
    folder: Path


def random_bytes(size_bytes: int) -> bytearray:
    return bytearray(np.random.default_rng().bytes(size_bytes))


def changed(content: bytearray) -> bytearray:
    """The same buffer with other content, because an object that exists is not stored again."""
    content[:16] = os.urandom(16)
    return content


def write_synced(path: Path, content: bytearray) -> None:
    with path.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def read_part(file: object, offset: int) -> bytes:
    """4 KiB of an open file."""
    file.seek(offset)
    return file.read(4096)
