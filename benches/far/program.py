"""One job in a process of its own: `python -m benches.far.program JOB MIB MEMORY [...]` prints JSON.

MEMORY is `ordinary`, `limited GROUP SHARE` (ordinary memory in that control group) or
`region NAME SHARE`.
"""

import json
import sys
import time
from pathlib import Path

import numpy as np

from benches.far.jobs import JOBS, SCRATCH_BYTES, Job, Words, checksum
from benches.far.region import Sample, measured_in
from harness.cgroups import confine


def main() -> None:
    name, mib, memory, *where = sys.argv[1:]
    job, size_bytes = JOBS[name], int(mib) << 20
    if memory == "region":
        region, share = where
        sample = measured_in(region, size_bytes, float(share), lambda _, words: measure(job, words))
        print(json.dumps(sample))
        return
    if memory == "limited":
        confine(Path(where[0]), int(size_bytes * float(where[1])) + SCRATCH_BYTES)
    print(json.dumps(measure(job, np.empty(size_bytes // 8, np.int64))))


def measure(job: Job, words: Words) -> Sample:
    job.fill(words)
    started = time.perf_counter()
    result = job.work(words)
    seconds = time.perf_counter() - started
    return {"seconds": seconds, "result": result, "checksum": checksum(words)}


if __name__ == "__main__":
    main()
