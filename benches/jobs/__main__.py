"""`make bench-jobs`: real programs with 8 threads and part of their memory local, under `weft run` and with swap.

Each round runs a job without a limit, and then in each mode.
"""

import argparse
import os
import platform
import shutil
from dataclasses import asdict
from pathlib import Path

from benches.jobs import faults
from benches.jobs.catalogue import JOBS, OTHER_JOBS, SMALL_JOBS
from benches.jobs.costs import cost_lines
from benches.jobs.measurement import Plan, measure_all
from benches.jobs.modes import DEFAULT_MODES, MODES
from benches.jobs.results import mean_lines
from benches.rounds import end_run


def _program(name: str) -> str:
    """Jobs run in another folder, so they need an absolute path."""
    if (found := shutil.which(name)) is None:
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return str(Path(found).absolute())


def _parse() -> Plan:
    parser = argparse.ArgumentParser(prog="python -m benches.jobs", description=__doc__)
    add = parser.add_argument
    add("--jobs", nargs="+", choices=JOBS + OTHER_JOBS + SMALL_JOBS)
    add("--modes", nargs="+", choices=MODES, help=f"default: {' '.join(DEFAULT_MODES)}")
    add("--local", nargs="+", type=int, metavar="PERCENT", help="of the ordinary run's peak")
    add("--rounds", type=int)
    add("--scale", type=float, help="multiplies the size of the data")
    add("--timeout", type=float, metavar="SECONDS", help="for each run")
    add("--python", type=_program, help="has the packages of benches/jobs/requirements.txt")
    add("--weft", type=_program, nargs=1, help="another build's command")
    add("--baseline", type=_program, nargs=1, help="a build's command to alternate with; the lenders are this build's")
    options = Plan(**{name: value for name, value in vars(parser.parse_args()).items() if value is not None})
    if min(options.rounds, options.scale, options.timeout, *options.local) <= 0:
        parser.error("--local, --rounds, --scale and --timeout must be positive")
    return options


def main() -> None:
    options = _parse()
    machine = f"{os.cpu_count()} CPUs, Linux {platform.release()}, load {os.getloadavg()[0]:.1f}"
    print(f"{machine}, scale {options.scale:g}, rounds: {options.rounds}\n", flush=True)
    results = measure_all(options)
    if not any(result.mode != "ordinary" for result in results):
        raise SystemExit("nothing could be compared")
    print(*mean_lines(results), "", *cost_lines(results), "", sep="\n")
    if comparisons := faults.compared_with_swap(results):
        print(faults.HEADING, *(one.line() for one in comparisons), "", sep="\n")
    failed = [one for one in results if one.is_missed] + [one.result for one in comparisons if one.is_missed]
    missed = [f"{one.job}, {one.mode}, {one.percent}%" for one in failed]
    rows = [asdict(one) | {"ratio": one.ratio, "remarks": one.remarks} for one in results]
    end_run("jobs.json", {"machine": machine, "scale": options.scale, "rows": rows}, missed)


if __name__ == "__main__":
    main()
