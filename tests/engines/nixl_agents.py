"""Two NIXL agents in two processes with a back end: reads, writes, notifications, and a peer that is killed.

python nixl_agents.py WEFT|UCCL
"""

import multiprocessing
import os
import signal
import sys
import time
from multiprocessing.connection import Connection

import numpy as np
from nixl_cu12._api import nixl_agent, nixl_agent_config
from nixl_cu12._bindings import nixlRemoteDisconnectError

BACKEND = sys.argv[1]
BLOCKS, BLOCK_BYTES = 64, 1 << 16
CONTENT = np.random.default_rng(7).integers(0, 256, (BLOCKS, BLOCK_BYTES), np.uint8)
DEADLINE_S = 60
DISCONNECTED = nixlRemoteDisconnectError if BACKEND == "WEFT" else RuntimeError


def agent(name: str) -> tuple[nixl_agent, np.ndarray, list[tuple[int, int, int]]]:
    made, memory = nixl_agent(name, nixl_agent_config(backends=[BACKEND])), np.zeros_like(CONTENT)
    made.register_memory([(memory.ctypes.data, memory.nbytes, 0, "")], "DRAM")
    return made, memory, [(block.ctypes.data, BLOCK_BYTES, 0) for block in memory]


def prefill(pipe: Connection) -> None:
    me, memory, blocks = agent("prefill")
    memory[:] = CONTENT
    pipe.send((me.get_agent_metadata(), blocks))
    told, ends_s = [], time.monotonic() + DEADLINE_S
    while b"WRITE" not in told and time.monotonic() < ends_s:
        told += me.get_new_notifs().get("decode", [])
    # A notification comes after its bytes.
    pipe.send((told, np.array_equal(memory, ~CONTENT)))
    time.sleep(DEADLINE_S)


def main() -> None:
    spawn = multiprocessing.get_context("spawn")
    here, there = spawn.Pipe()
    other = spawn.Process(target=prefill, args=(there,), daemon=True)
    other.start()
    there.close()
    me, memory, mine = agent("decode")
    metadata, theirs = here.recv()
    me.add_remote_agent(metadata)
    order = np.random.default_rng(1).permutation(BLOCKS)

    def move(operation: str) -> str:
        local, remote = me.get_xfer_descs(mine, "DRAM"), me.get_xfer_descs([theirs[at] for at in order], "DRAM")
        handle = me.initialize_xfer(operation, local, remote, "prefill", operation.encode())
        state, ends_s = me.transfer(handle), time.monotonic() + DEADLINE_S
        while state == "PROC" and time.monotonic() < ends_s:
            state = me.check_xfer_state(handle)
        me.release_xfer_handle(handle)
        return state

    assert move("READ") == "DONE"
    assert np.array_equal(memory, CONTENT[order])
    np.invert(memory, out=memory)
    assert move("WRITE") == "DONE"
    assert here.recv() == ([b"READ", b"WRITE"], True)
    if BACKEND == "WEFT":
        os.kill(other.pid, signal.SIGSTOP)
        # It would raise if it waited for the stopped agent to confirm it.
        me.send_notif("prefill", b"heartbeat")
    other.kill()
    other.join()
    try:
        raise AssertionError(f"a read from a killed agent ended with {move('READ')}")
    except DISCONNECTED:
        print(f"NIXL, {BACKEND}: blocks were read and written, each notification came once, a killed peer is reported")


if __name__ == "__main__":
    main()
