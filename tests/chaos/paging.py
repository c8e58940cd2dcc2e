"""Compares a region with a copy in ordinary memory: `python -m tests.chaos.paging`.

`programs/shadow.py` works on a region at an eighth of its size while lenders are killed, restarted and drained. Every
word must be right, whatever else the program does with the memory. With `--unchanged`, `programs/churn.c` does the like
under `weft run`, where lenders hold compressed pages and forked children read them.
"""

import argparse
import random
import re
import secrets
import subprocess
import sys
import time
from typing import Final

import weft
from harness.waiting import wait_until
from tests.process.conftest import MIB, PROGRAMS
from weft.cli.demo.cluster import COORDINATOR, OWN_SETTINGS, DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew

EVICTIONS: Final = 1_000_000
REGION: Final = "shadow"
LENDERS: Final = ("a", "b", "c")
DRAIN_MS: Final = 20_000
_EVICTIONS_PER_STEP: Final = 250
"""Pages that leave for each step of `churn.c`, roughly."""
_PAUSE_S: Final = 2.0
"""Between two changes, for the program to work on a whole region."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--evictions", type=int, default=EVICTIONS)
    parser.add_argument("--region-mib", type=int, default=64)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1000))
    parser.add_argument("--unchanged", action="store_true")
    chosen = parser.parse_args()
    print(f"seed {chosen.seed}", flush=True)
    sys.exit(
        0
        if compare(chosen.seed, chosen.evictions, chosen.region_mib, seconds=3600.0, unchanged=chosen.unchanged)
        else 1
    )


def compare(seed: int, evictions: int, region_mib: int, seconds: float, *, unchanged: bool = False) -> bool:
    """Run the program while lenders come and go; return whether every word was right."""
    settings = {"WEFT_SECRET": secrets.token_hex(32), "WEFT_TRANSPORT": "tcp"}
    with Crew(settings, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)

        def lend(name: str, port: int | None = None) -> DemoNode:
            return start_node(crew, name, url, 2 * region_mib * MIB, port=port, drain_ms=DRAIN_MS)

        lenders = {name: lend(name) for name in LENDERS}
        with weft.connect(url, secret=settings["WEFT_SECRET"]) as cluster:
            program = (_start_unchanged if unchanged else _start_shadow)(crew, cluster, seed, evictions, region_mib)
            chance, ends_at, changes = random.Random(seed), time.monotonic() + seconds, 0
            while program.process.poll() is None:
                assert time.monotonic() < ends_at, "the program is not done in time"
                wait_until(lambda: program.process.poll() is not None or is_whole(cluster), deadline_s=120.0)
                name = chance.choice(LENDERS)
                if chance.random() < 0.5:
                    lenders[name].child.kill()
                else:  # It moves its memory first, while the program writes to it.
                    lenders[name].child.process.terminate()
                    lenders[name].child.wait(2 * DRAIN_MS / 1000)
                lenders[name] = lend(name, lenders[name].port)
                changes += 1
                time.sleep(_PAUSE_S)
        for lender in lenders.values():
            lender.child.kill()  # There is nothing left to move.
        status = program.wait(60.0)
        said = "; ".join(program.lines) if unchanged else program.last_line
        print(f"{said}; {changes} lenders killed or drained", flush=True)
        return status == 0 and re.search(r"\b0 wrong words", said) is not None


def _start_shadow(crew: Crew, cluster: weft.Cluster, seed: int, evictions: int, region_mib: int) -> Child:
    cluster.region(REGION, size=region_mib * MIB, replicas=2).wait_ready()
    arguments = (REGION, str(seed), str(evictions), f"{max(8, region_mib // 8)}MiB", str(crew.folder))
    program = crew.start("shadow", str(PROGRAMS / "shadow.py"), *arguments, environment={COORDINATOR: cluster.url})
    program.line_with("working", 60.0)
    return program


def _start_unchanged(crew: Crew, cluster: weft.Cluster, seed: int, evictions: int, region_mib: int) -> Child:
    churn = crew.folder / "churn"
    subprocess.run(["cc", "-O2", "-pthread", PROGRAMS / "churn.c", "-o", churn], check=True)
    run = (
        "run",
        "-v",
        "--library",
        "--local",
        "16MiB",
        "--remote",
        f"{region_mib * 3 // 2}MiB",
        "--replicas",
        "2",
        "--",
    )
    arguments = (str(churn), str(region_mib), str(evictions // _EVICTIONS_PER_STEP), str(seed), "random")
    program = crew.start("churn", "-m", "weft.cli", *run, *arguments, environment={COORDINATOR: cluster.url})
    wait_until(cluster.regions, deadline_s=60.0)
    return program


def is_whole(cluster: weft.Cluster) -> bool:
    """Whether every extent is on two lenders."""
    bands = [band for region in cluster.regions() for band in region.layout.bands]
    return all(len(extent.replicas) == 2 for band in bands for extent in band.extents)


if __name__ == "__main__":
    main()
