"""Mooncake Store over TCP: a master, one process that lends a segment, and this one, which lends nothing."""

import itertools
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

os.environ.setdefault("GLOG_minloglevel", "2")

import mooncake
import numpy as np
from mooncake.store import MooncakeDistributedStore
from timing import (
    FILLED,
    START_SECONDS_MAX,
    WALK_BYTES,
    Operation,
    beside,
    daemon,
    end_with_parent,
    finish,
    free_port,
    measure_all,
    operations,
)

SEGMENT_BYTES = 16 * WALK_BYTES
"""Space for all that is written: a full Mooncake Store refuses writes until it has evicted."""


def joined(master: str, segment_bytes: int) -> MooncakeDistributedStore:
    store, ends_s = MooncakeDistributedStore(), time.monotonic() + START_SECONDS_MAX
    while store.setup("127.0.0.1", "P2PHANDSHAKE", segment_bytes, WALK_BYTES, "tcp", "", master) != 0:
        assert time.monotonic() < ends_s, "the master did not start"
    return store


def calls(store: MooncakeDistributedStore, operation: Operation, memory: np.ndarray) -> Callable[[int], None]:
    locations = [memory.ctypes.data + offset for offset in operation.offsets(0)]
    sizes, new = [operation.size_bytes] * len(locations), itertools.count()
    keys = [f"{operation.name} {location}" for location in locations]
    memory[:] = FILLED
    # Thousands of keys in one call fail over TCP.
    for first in range(0, len(keys), 64):
        assert not any(store.batch_put_from(*(some[first : first + 64] for some in (keys, locations, sizes))))
    memory[:] = 1

    def read(_: int) -> None:
        assert store.batch_get_into(keys, locations, sizes) == sizes

    def write(_: int) -> None:
        assert not any(store.batch_put_from([f"new {next(new)}" for _ in locations], locations, sizes))

    def find(_: int) -> None:
        assert store.batch_is_exist(keys)[0] == 1

    return {"read": read, "write": write, "find": find}[operation.kind]


def main() -> None:
    wanted, port = operations(), free_port()
    program = Path(mooncake.__file__).with_name("mooncake_master")
    daemon([str(program), "--rpc_address=127.0.0.1", f"--rpc_port={port}", f"--metrics_port={free_port()}"])
    lender = beside("lend", f"127.0.0.1:{port}")
    assert lender.stdout is not None
    assert any(line == "ready\n" for line in lender.stdout)
    store, memory = joined(f"127.0.0.1:{port}", 0), np.ones(WALK_BYTES, np.uint8)
    assert store.register_buffer(memory.ctypes.data, WALK_BYTES) == 0
    finish(measure_all(wanted, lambda operation: calls(store, operation, memory), memory))


if __name__ == "__main__" and sys.argv[1] == "lend":
    end_with_parent()
    lent = joined(sys.argv[2], SEGMENT_BYTES)
    print("ready", flush=True)
    sys.stdin.read()
elif __name__ == "__main__":
    main()
