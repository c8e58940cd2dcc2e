"""Runs real clusters under random faults, and checks their data: `python -m tests.chaos WORKLOAD...`."""

import argparse
import random
import shlex
import sys
from dataclasses import asdict, fields

from harness.interrupts import ended_by_signals
from harness.unavailable import Unavailable
from tests.chaos.array import ArrayWriters
from tests.chaos.cache import CacheUsers
from tests.chaos.chain import Chain
from tests.chaos.defaults import Defaults
from tests.chaos.driver import run
from tests.chaos.ledger import Ledger
from tests.chaos.outage import Outage
from tests.chaos.paging import MappedRegion, PagedJob
from tests.chaos.rotation import Rotation
from tests.chaos.workload import Sizes

WORKLOADS = {
    "ledger": Ledger,
    "region": MappedRegion,
    "run": PagedJob,
    "cache": CacheUsers,
    "array": ArrayWriters,
    "defaults": Defaults,
    "outage": Outage,
    "rotation": Rotation,
    "chain": Chain,
}


def _parse() -> argparse.Namespace:
    listed = "".join(f"\n  {name:<10}{' '.join(dict.fromkeys(kind.FAULTS))}" for name, kind in WORKLOADS.items())
    parser = argparse.ArgumentParser(
        prog="python -m tests.chaos",
        description=__doc__,
        epilog=f"workloads and their faults:{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("workloads", nargs="+", choices=WORKLOADS, metavar="WORKLOAD")
    add("--faults", nargs="+", default=(), metavar="FAULT", help="default: all faults of the workload")
    add("--seed", type=int, default=random.randrange(1_000_000), help="default: a random one")
    add("--seeds", type=int, default=1, help="the number of consecutive seeds")
    for field in fields(Sizes):
        add(f"--{field.name.replace('_', '-')}", type=field.type, default=field.default, help="default: %(default)s")
    options = parser.parse_args()
    for name in options.workloads:
        if unknown := set(options.faults) - set(WORKLOADS[name].FAULTS):
            parser.error(f"{name} has no fault {min(unknown)}; --help lists its faults")
    return options


def main() -> None:
    options = _parse()
    sizes = Sizes(**{name: getattr(options, name) for name in asdict(Sizes())})
    flags = [
        f"--{name.replace('_', '-')}={value}" for name, value in asdict(sizes).items() if value != getattr(Sizes, name)
    ]
    flags += ["--faults", *options.faults] if options.faults else []
    for name in options.workloads:
        for seed in range(options.seed, options.seed + options.seeds):
            print(f"python -m tests.chaos {shlex.join([name, f'--seed={seed}', *flags])}", flush=True)
            try:
                counts = run(WORKLOADS[name], seed, sizes, options.faults)
            except Unavailable as why:
                if not WORKLOADS[name].is_optional:
                    sys.exit(f"{name} cannot run: {why}")
                print(f"{name} is skipped: {why}", flush=True)
            else:
                print(f"{name} passed: {', '.join(f'{count:,} {what}' for what, count in counts.items())}", flush=True)


if __name__ == "__main__":
    with ended_by_signals():
        main()
