"""Where the CPU time of a region larger than memory goes: `python -m benches.far.cpu_time`.

It runs jobs with all, 75, 50 and 25 % of their memory here, and prints the CPU time of the program, of its pager's
threads and of the lenders, with the pages that moved. CPU time says more than run time on a machine with other load.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import numpy as np

import weft
from benches.far.jobs import JOBS, Words
from benches.far.region import Sample, measured_in
from benches.far.suite import PEAK_MIB, REGION, SHARES
from harness import clusters
from harness.processes import cpu_s_of

NAMES = ("sort", "group-by", "random reads")


def main() -> None:
    """Run all jobs, or the one that the arguments name."""
    if len(sys.argv) > 1:
        name, share, *lenders = sys.argv[1:]
        print(json.dumps(_run(name, float(share), lenders)))
        return
    columns = ("run time", "program", "pager", "lenders", "pages in", "pages out")
    print(f"{'seconds':<20}" + "".join(f"{column:>11}" for column in columns))
    with clusters.lenders(PEAK_MIB) as environment:
        for name in NAMES:
            for share in SHARES:
                command = [sys.executable, "-m", "benches.far.cpu_time", name, str(share), *lender_processes()]
                sample = json.loads(subprocess.check_output(command, env=os.environ | environment))
                print(
                    f"{f'{name}, {share:.0%}':<20}" + "".join(f"{sample[column]:>11}" for column in columns), flush=True
                )


def _run(name: str, share: float, lenders: list[str]) -> Sample:
    def measure(attachment: weft.Attachment | None, words: Words) -> Sample:
        JOBS[name].fill(words)
        before = _counts(attachment, lenders)
        JOBS[name].work(words)
        after = _counts(attachment, lenders)
        return {column: round(after[column] - before[column], 2) for column in after}

    if share == 1:
        return measure(None, np.empty((PEAK_MIB << 20) // 8, np.int64))
    return measured_in(REGION, PEAK_MIB << 20, share, measure)


def _counts(attachment: weft.Attachment | None, lenders: list[str]) -> Sample:
    stats = attachment.stats() if attachment else None
    return {
        "run time": time.perf_counter(),
        "program": time.thread_time(),
        "pager": time.process_time() - time.thread_time(),
        "lenders": sum(map(cpu_s_of, lenders)),
        "pages in": stats.remote_faults + stats.counters["pages_ahead"] if stats else 0,
        "pages out": stats.evicted_pages if stats else 0,
    }


def lender_processes() -> list[str]:
    """The processes that lend to this one."""
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return [child for child in children if b"weft.agent" in Path(f"/proc/{child}/cmdline").read_bytes()]


if __name__ == "__main__":
    main()
