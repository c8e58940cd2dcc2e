"""A member of a chain that kills itself or its engine at one step of a commit: `TRIGGER STEP VICTIM`.

It does so once, at the first block after the file TRIGGER appears, and deletes that file.
"""

import inspect
import os
import signal
import sys
from pathlib import Path

from weft.coordinator.__main__ import main
from weft.coordinator.chain.application import ChainApplication
from weft.coordinator.chain.backend import ChainBackend
from weft.coordinator.chain.cache import ChainCache
from weft.ledger.journal import SqliteJournal

# The kill comes before or after the call.
STEPS = {
    "vote": (ChainApplication, "accepts", "after"),
    "finalize": (ChainApplication, "commit", "before"),
    "append": (SqliteJournal, "append", "after"),
    "checkpoint": (ChainCache, "write_checkpoint", "after"),
    "merge": (ChainBackend, "take_block", "after"),
    "answer": (ChainApplication, "commit", "after"),
}
trigger, step, victim = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
owner, name, moment = STEPS[step]
original = getattr(owner, name)


def strike(now):
    if now == moment and trigger.exists():
        trigger.unlink()
        engine = int(Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()[0])
        os.kill(engine if victim == "engine" else os.getpid(), signal.SIGKILL)


def struck(*arguments):
    result = original(*arguments)
    strike("after")
    return result


async def struck_async(*arguments):
    strike("before")
    await original(*arguments)
    strike("after")


setattr(owner, name, struck_async if inspect.iscoroutinefunction(original) else struck)
sys.exit(main([]))
