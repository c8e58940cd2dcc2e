"""Runs one workload under a set of faults."""

import shutil
import tempfile
from collections import Counter
from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path

from harness.unavailable import Unavailable
from tests.chaos.workload import Sizes, Workload

_LINES_SHOWN = 15


def run(kind: type[Workload], seed: int, sizes: Sizes, faults: Collection[str] = ()) -> Counter[str]:
    """Return what happened how often. Without `faults`, the workload gets all of its own.

    The seed picks the faults and their victims, but timing depends on the machine, so a failure may not repeat.
    Therefore a failed run keeps its folder, with the disks and the output of its processes.
    """
    assert set(faults) <= set(kind.FAULTS), f"{kind.__name__} has only the faults {kind.FAULTS}"
    folder, stack = Path(tempfile.mkdtemp(prefix="weft-chaos-")), ExitStack()
    workload = kind(seed, sizes, folder, stack)
    try:
        with stack:
            workload.start()
            for fault in workload.plan([one for one in kind.FAULTS if not faults or one in faults]):
                workload.inflict(fault)
                workload.counts[fault] += 1
            workload.check()
    except Unavailable, KeyboardInterrupt:
        shutil.rmtree(folder)
        raise
    except BaseException:
        _keep_logs(workload)
        raise
    shutil.rmtree(folder)
    return workload.counts


def _keep_logs(workload: Workload) -> None:
    for name, log in workload.logs():
        with (workload.folder / f"{name}.log").open("a") as file:
            file.write(log)
    for path in sorted(workload.folder.glob("*.log")):
        print(f"--- {path.name}", *path.read_text().splitlines()[-_LINES_SHOWN:], sep="\n")
    print(f"all output is in {workload.folder}", flush=True)
