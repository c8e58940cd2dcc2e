"""How the pager's CPU time is divided among its threads while 16 threads write memory, and while they read it.

Half of the memory is local, and two encrypted lenders on loopback have the rest.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path

from benches.jobs.modes import LIBRARY_MODES, Setup
from harness.processes import ROOT
from weft.jobs.process_tree import descendants

_SOURCE = ROOT / "harness/parallel_fill.c"
_SHARE_MAX = 0.4
_TIMEOUT_S = 900


def _pager_cpu_ns(root: int) -> Counter[tuple[str, str]]:
    """By the name and id of each of Weft's native threads, in `weft run` and in the program."""
    times = Counter[tuple[str, str]]()
    for process in descendants(root):
        for thread in Path(f"/proc/{process}/task").iterdir():
            with suppress(OSError):
                if (name := (thread / "comm").read_text().strip()).startswith("weft-"):
                    times[name, thread.name] = int((thread / "schedstat").read_text().split()[0])
    return times


def _measure(folder: Path, mode: str, mib: int, shards: int) -> dict[str, float]:
    """The busiest thread's share of each pass."""
    busiest, before = {}, Counter[tuple[str, str]]()
    with LIBRARY_MODES[mode](Setup(folder, [sys.executable, "-m", "weft.cli"], mib << 19, mib << 20)) as launch:
        command = ["timeout", str(_TIMEOUT_S), *launch.supervisor, str(folder / "fill"), str(mib)]
        environment = os.environ | dict(launch.environment) | {"WEFT_RUN_SHARDS": str(shards)}
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as job:
            for name in map(str.strip, job.stdout or ()):
                spent = _pager_cpu_ns(job.pid) - before
                before += spent
                busiest[name] = max(spent.values()) / spent.total()
                shares = (f"{thread} {ns / spent.total():.0%}" for (thread, _), ns in spent.most_common(6))
                print(f"{mode}, {name}: {spent.total() / 1e9:.1f} s of CPU; {', '.join(shares)}", flush=True)
                print(file=job.stdin, flush=True)
    if job.returncode != 0:
        raise SystemExit(f"the job has exited with status {job.returncode}")
    return busiest


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benches.jobs.shards", description=__doc__)
    parser.add_argument("--mib", type=int, default=8192)
    parser.add_argument("--shards", type=int, default=4)
    parser.add_argument("--modes", nargs="+", choices=LIBRARY_MODES, default=("loopback-user", "loopback-tls-gate"))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-pthread", _SOURCE, "-o", f"{name}/fill"], check=True)
        shares = [_measure(Path(name), mode, options.mib, options.shards)["write"] for mode in options.modes]
    if options.shards >= 4 and max(shares) > _SHARE_MAX:
        raise SystemExit(f"one thread does more than {_SHARE_MAX:.0%} of the pager's work for the writes")


if __name__ == "__main__":
    main()
