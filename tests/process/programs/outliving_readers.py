"""Forks a reader of the region `sealed` or the shared value `v`, and ends the parent's use in the given way.

The reader prints the last byte's value when the file `go` appears, and exits.
"""

import gc
import os
import signal
import sys
import time
from pathlib import Path

import weft

name, ending, go = sys.argv[1], sys.argv[2], Path(sys.argv[3])
cluster = weft.connect()
memory = cluster.region(name).attach() if name == "sealed" else None
array = cluster.shared(name) if memory is None else memory.numpy()


def await_go() -> None:
    deadline_s = time.monotonic() + 60
    while not go.exists() and time.monotonic() < deadline_s:
        time.sleep(0.01)


if (child := os.fork()) == 0:
    if ending == "grandchild" and os.fork():
        sys.exit()
    await_go()
    print("read", array[-1], flush=True)
    if ending == "killed reader":
        os.kill(os.getpid(), signal.SIGKILL)
    sys.exit()

if ending == "grandchild":
    os.waitpid(child, 0)
del array
gc.collect()
if memory is not None and ending in ("detach", "killed reader"):
    memory.detach()
elif ending == "close":
    cluster.close()
print("ended", flush=True)
if ending == "kill":
    os.kill(os.getpid(), signal.SIGKILL)
elif ending != "exit":
    await_go()
    time.sleep(60)
