"""`make bench-jobs`: real programs with 8 threads and part of their memory local, under `weft run` and with swap.

Each round runs a job without a limit, and then in each mode. Times include the start and exit of `weft run`.
"""

import argparse
import os
import platform
import shutil
import sys
import tempfile
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

from benches.far.unchanged import ROUNDS, local_bytes_of
from benches.jobs.catalogue import JOBS, OTHER_JOBS, prepare
from benches.jobs.costs import cost_lines
from benches.jobs.modes import DEFAULT_MODES, MODES, WEFT_MODES, Setup
from benches.jobs.results import HEADING, Result, mean_lines
from benches.jobs.sampled_run import Launch, Outcome, run_sampled
from benches.rounds import OUT, end_run
from harness.interrupts import ended_by_signals
from harness.unavailable import if_available


def measure(job: str, folder: Path, options: argparse.Namespace) -> list[Result]:
    """The rows of one job, the ordinary run first. A mode that has failed gets no further rounds."""
    command = prepare(job, folder, options.python, options.scale)

    def run_ordinary() -> Outcome:
        outcome = run_sampled(command, folder, Launch(), options.timeout)
        if outcome.failure:
            raise SystemExit(f"{job} fails without any limit ({outcome.failure}): {outcome.messages}")
        return outcome

    ordinary = [run_ordinary()]
    peak_bytes = ordinary[0].peak_bytes
    results = [
        Result(job, mode, percent, local_bytes_of(peak_bytes, percent / 100), ordinary)
        for percent in options.local
        for mode in options.modes
    ]
    for number in range(options.rounds):
        if number > 0:
            ordinary.append(run_ordinary())
        for result in results:
            if len(result.runs) == number and not result.failure:
                setup = Setup(folder, options.weft, result.local_bytes, peak_bytes)
                with if_available(f"{job}, {result.mode}"), MODES[result.mode](setup) as launch:
                    result.add_run(partial(run_sampled, command, folder, launch, options.timeout))
                has_failed = any(run.failure for run in result.baseline)
                if options.baseline and result.mode in WEFT_MODES and result.runs and not has_failed:
                    with MODES[result.mode](replace(setup, weft=options.baseline, flags=())) as launch:
                        result.baseline.append(run_sampled(command, folder, launch, options.timeout))
    return [Result(job, "ordinary", 100, peak_bytes, ordinary, ordinary), *(one for one in results if one.runs)]


def _program(name: str) -> str:
    """Jobs run in another folder, so they need an absolute path."""
    if (found := shutil.which(name)) is None:
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return str(Path(found).absolute())


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benches.jobs", description=__doc__)
    add = parser.add_argument
    add("--jobs", nargs="+", choices=JOBS + OTHER_JOBS, default=JOBS)
    add("--modes", nargs="+", choices=MODES, default=DEFAULT_MODES, help=f"default: {' '.join(DEFAULT_MODES)}")
    add("--local", nargs="+", type=int, default=(75, 50), metavar="PERCENT", help="of the ordinary run's peak")
    add("--rounds", type=int, default=ROUNDS)
    add("--scale", type=float, default=1.0, help="multiplies the size of the data")
    add("--timeout", type=float, default=300, metavar="SECONDS", help="for each run")
    add("--python", type=_program, default=sys.executable, help="has the packages of benches/jobs/requirements.txt")
    add("--weft", type=_program, nargs=1, default=[sys.executable, "-m", "weft.cli"], help="another build's command")
    add("--baseline", type=_program, nargs=1, help="a build's command to alternate with; the lenders are this build's")
    options = parser.parse_args()
    if min(options.rounds, options.scale, options.timeout, *options.local) <= 0:
        parser.error("--local, --rounds, --scale and --timeout must be positive")
    return options


def main() -> None:
    options, results = _parse(), list[Result]()
    machine = f"{os.cpu_count()} CPUs, Linux {platform.release()}, load {os.getloadavg()[0]:.1f}"
    print(f"{machine}, scale {options.scale:g}, rounds: {options.rounds}\n\n{HEADING}", flush=True)
    OUT.mkdir(parents=True, exist_ok=True)
    for job in dict.fromkeys(options.jobs):
        with ended_by_signals(), tempfile.TemporaryDirectory(dir=OUT) as name, if_available(job):
            measured = measure(job, Path(name).absolute(), options)
            print(*(result.line() for result in measured), sep="\n", flush=True)
            results += measured
    if not any(result.mode != "ordinary" for result in results):
        raise SystemExit("nothing could be compared")
    print(*mean_lines(results), "", *cost_lines(results), "", sep="\n")
    missed = [f"{one.job}, {one.mode}, {one.percent}%" for one in results if one.is_missed]
    rows = [asdict(one) | {"ratio": one.ratio, "remarks": one.remarks} for one in results]
    end_run("jobs.json", {"machine": machine, "scale": options.scale, "rows": rows}, missed)


if __name__ == "__main__":
    main()
