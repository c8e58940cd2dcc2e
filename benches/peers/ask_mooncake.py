"""Mooncake's transfer engine over TCP in its default configuration, without a metadata server."""

import os
import sys
from functools import partial

os.environ.setdefault("MC_LOG_LEVEL", "ERROR")
os.environ.setdefault("GLOG_minloglevel", "2")

import numpy as np
from mooncake.engine import TransferEngine
from timing import FILLED, WALK_BYTES, Operation, beside, end_with_parent, finish, measure_all, operations


def started() -> tuple[TransferEngine, "np.ndarray"]:
    engine = TransferEngine()
    assert engine.initialize("127.0.0.1", "P2PHANDSHAKE", "tcp", "") == 0
    memory = np.ones(WALK_BYTES, np.uint8)
    memory[:] = 0
    assert engine.register_memory(memory.ctypes.data, WALK_BYTES) == 0
    return engine, memory


def serve() -> None:
    end_with_parent()
    engine, memory = started()
    memory[:] = FILLED
    print(f"PEER 127.0.0.1:{engine.get_rpc_port()} {memory.ctypes.data}", flush=True)
    sys.stdin.read()
    os._exit(0)


def main() -> None:
    wanted = operations()
    other = beside("serve")
    assert other.stdout is not None
    engine, memory = started()
    line = other.stdout.readline()
    while not line.startswith("PEER "):
        assert line, "the other process ended before it was ready"
        line = other.stdout.readline()
    _, segment, text = line.split()
    here, there = memory.ctypes.data, int(text)
    one = {"read": engine.transfer_sync_read, "write": engine.transfer_sync_write}
    many = {"read": engine.batch_transfer_sync_read, "write": engine.batch_transfer_sync_write}

    def call(operation: Operation, index: int) -> None:
        offsets, size = operation.offsets(index), operation.size_bytes
        if len(offsets) == 1:
            code = one[operation.kind](segment, here + offsets[0], there + offsets[0], size)
        else:
            ours, theirs = [here + offset for offset in offsets], [there + offset for offset in offsets]
            code = many[operation.kind](segment, ours, theirs, [size] * len(offsets))
        assert code == 0, f"it answered {code}"

    finish(measure_all(wanted, lambda operation: partial(call, operation), memory))


if __name__ == "__main__":
    serve() if sys.argv[1:] == ["serve"] else main()
