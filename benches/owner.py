"""What lending costs the owner of a machine, and how fast lent memory is given back.

The machine is a control group. Its owner's program needs memory that a node holds, and runs alternately in such a group
and in one without Weft. No other machine has space, which is the harder case.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np

import weft
from benches.rounds import PROGRAM_SECONDS_MAX, Row, Sample, heading, in_turn
from harness.cgroups import confine, control_group
from harness.unavailable import if_available
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

MIB = 1 << 20
SECRET = "a bench's secret, which is long enough for a cluster"
MACHINE_MIB, HELD_MIB, OWNERS_MIB = 800, 400, 550
GIB_MACHINE_MIB = 1_200
"""A machine on which a program of a gibibyte needs all that a region of a gibibyte takes."""

_TIMED = "import sys, time, numpy; size = int(sys.argv[1]) << 20; began = time.monotonic()\n{}\nprint(time.monotonic() - began)"  # noqa: E501
GROWS = """held = []
for step in range(size // (10 << 20)):
    held.append(b"x" * (10 << 20))
    time.sleep(max(0, began + (step + 1) / 10 - time.monotonic()))"""
SORTS = "table = numpy.random.default_rng(1).random(size // 8); table.sort()"
TAKES = "held = b'x' * size"


class Lending(NamedTuple):
    """A cluster whose only node holds a region."""

    crew: Crew
    url: str
    node: DemoNode
    region: weft.Region


@contextmanager
def lending(group: Path, held_mib: int) -> Iterator[Lending]:
    """Starts a node in the group, and fills a region on it."""
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        data = {"WEFT_DATA_DIR": str(_disk())}
        node = start_node(crew, "owners", url, held_mib * MIB, drain_ms=60_000, environment=data)
        (group / "cgroup.procs").write_text(str(node.child.process.pid))
        with weft.connect(url, secret=SECRET) as cluster:
            region, part = cluster.region("held", size=held_mib * MIB), np.random.default_rng(1).bytes(4 * MIB)
            with region.attach("exclusive") as memory:
                for offset in range(0, held_mib * MIB, len(part)):
                    memory.write(offset, part)
            yield Lending(crew, url, node, region)
        if node.child.process.poll() not in (None, 0):
            raise SystemExit("the kernel killed the node")
        node.child.process.kill()


def owner(program: str, machine_mib: int, owners_mib: int, held_mib: int = 0) -> Sample:
    """The time of the owner's program, beside a node that holds this much."""
    with control_group() as group:
        run = partial(
            subprocess.run,
            [sys.executable, "-c", _TIMED.format(program), str(owners_mib)],
            preexec_fn=partial(confine, group, machine_mib * MIB),
            capture_output=True,
            timeout=PROGRAM_SECONDS_MAX,
            check=True,
        )
        if not held_mib:
            return {"s": float(run().stdout)}
        with lending(group, held_mib):
            return {"s": float(run().stdout)}


def write_file() -> Sample:
    """The time in which the disk takes a gibibyte."""
    part, began = np.random.default_rng(1).bytes(4 * MIB), time.monotonic()
    with open(os.open(_disk(), os.O_TMPFILE | os.O_WRONLY), "wb", buffering=0) as file:  # noqa: PTH123 - a descriptor
        file.writelines(part for _ in range(256))
        os.fsync(file.fileno())
        return {"s": time.monotonic() - began}


def move_away() -> Sample:
    """The time from a node's last offer until another node has its gibibyte."""
    with control_group() as group, lending(group, 1_024) as lent:
        start_node(lent.crew, "other", lent.url, 1_024 * MIB, environment={"WEFT_TRANSPORT": "tcp"})
        began = time.monotonic()
        lent.node.child.process.terminate()
        lent.node.child.process.wait(PROGRAM_SECONDS_MAX)
        took_s = time.monotonic() - began
        [extent] = lent.region.refresh().layout.bands[0].extents
        assert [replica.node_id for replica in extent.replicas] == ["other"], "the region has not moved"
        return {"s": took_s}


def _disk() -> Path:
    """A folder on a disk, which the one for temporary files may not be."""
    folder = Path(".build/owner").absolute()
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def run() -> list[Row]:
    heading(f"a machine of {MACHINE_MIB} MiB holds {HELD_MIB}, and its owner needs {OWNERS_MIB} (floor: without Weft)")
    rows = []
    with if_available("the rest"):
        for name, program in (("grows at 100 MiB/s", GROWS), ("sorts", SORTS), ("only takes the memory", TAKES)):
            alone = partial(owner, program, MACHINE_MIB, OWNERS_MIB)
            rows += in_turn({"s": Row(name, "s", "≤ 1.10")}, alone, partial(alone, HELD_MIB))
        heading("giving back a gibibyte (floor: write and fsync; a program that takes one)")
        takes = partial(owner, TAKES, GIB_MACHINE_MIB, 1_024)
        rows += in_turn({"s": Row("to the disk", "s", "")}, write_file, partial(takes, 1_024))
        rows += in_turn({"s": Row("to another machine", "s", "")}, takes, move_away)
    return rows
