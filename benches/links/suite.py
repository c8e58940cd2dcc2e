"""The suite `links`: a walk in order and a sort with half of the content local, over links of three speeds.

Each runs alternately with and without compression, and a walk also over a memory map of a file on a disk that is
limited to the link's speed. Over links with delay, the floor is the time that the link itself takes. Lender and
borrower share this machine's CPUs, which two machines would not.
"""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.links.content import CONTENTS
from benches.links.program import PAGES
from benches.rounds import ROUNDS, Row, Sample, heading, in_turn, measured, shown
from harness import network
from harness.cgroups import control_group, is_disk_limit_possible, throttled_disk
from harness.clusters import lenders
from harness.unavailable import if_available

MIB = int(os.environ.get("WEFT_BENCH_LINK_MIB", "128"))
_SPEEDS = {"10 Gbit/s": 10_000, "1 Gbit/s": 1_000, "100 Mbit/s": 100}
_DELAY_MS = 5.0
"""In each direction."""
_JOBS = ("walk", "sort")
_HALF, _AS_FAST = "≤ 0.50", "≤ 1.03"
_SLOW_CONTENT = "Debian tree"
"""Over the slowest link a walk takes ten seconds, so only this content is measured there."""


def run() -> list[Row]:
    """Prints and returns the measured rows; none where this machine allows no namespaces."""
    heading(f"slow links ({MIB} MiB, half of it local; floor: the same without compression)")
    with if_available("all of it"):
        with _machines(0.0, 2 * len(CONTENTS) * MIB) as (folder, borrower):
            rows = list(_rows(folder, borrower))
        return [*rows, *_far_rows()]
    return []


@contextmanager
def _machines(delay_ms: float, lend_mib: int) -> Iterator[tuple[Path, dict[str, str]]]:
    """A lender behind the fastest link. Yields a folder on a disk, and the environment of programs that borrow."""
    with network.link(delay_ms), tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        network.limit(max(_SPEEDS.values()))
        with lenders(lend_mib, 1, network.LENDER) as borrower:
            yield Path(folder), borrower


def _far_rows() -> list[Row]:
    """The same links with delay, and content that nothing can make smaller."""
    rows = []
    with _machines(_DELAY_MS, 2 * MIB) as (folder, borrower):
        path = folder / "random"
        CONTENTS["random"](path, MIB << 20)
        for speed in ("1 Gbit/s", "100 Mbit/s"):
            network.limit(_SPEEDS[speed])
            carried_s = (MIB << 20) / (_SPEEDS[speed] * 125_000)
            for job, floor_s in (("store", carried_s), ("walk", carried_s), ("pages", PAGES * 2 * _DELAY_MS / 1000)):
                row = Row(f"{job}, {speed}, {_DELAY_MS:.0f} ms away", "s", "", floor=[floor_s])
                row.weft = [_on_region(job, path, borrower)["seconds"] for _ in range(ROUNDS)]
                rows += shown(row)
    return rows


def _rows(folder: Path, borrower: dict[str, str]) -> Iterator[Row]:
    paths: dict[str, Path] = {}
    for content, make in CONTENTS.items():
        path = folder / content.replace(" ", "-").lower()
        with if_available(content):
            make(path, MIB << 20)
            _on_region("store", path, borrower)
            paths[content] = path
    for speed, megabits in _SPEEDS.items():
        network.limit(megabits)
        for content, path in paths.items():
            if speed == "100 Mbit/s" and content != _SLOW_CONTENT:
                continue
            bound = _AS_FAST if content in ("random", "Parquet file") or megabits > 1_000 else _HALF
            for job in _JOBS:
                yield from _compare(f"{job}, {content}, {speed}", bound, job, path, borrower)
            if speed == "1 Gbit/s":
                yield from _beside_disk(content, megabits, path, borrower)


def _compare(name: str, bound: str, job: str, path: Path, borrower: dict[str, str]) -> list[Row]:
    return in_turn(
        {"seconds": Row(name, "s", bound)},
        lambda: _on_region(job, path, borrower | {"WEFT_COMPRESSION": "off"}),
        lambda: _on_region(job, path, borrower),
    )


def _beside_disk(content: str, megabits: int, path: Path, borrower: dict[str, str]) -> list[Row]:
    if not is_disk_limit_possible():
        print("a disk of the link's speed is left out: there is no blkio control group (version 1) here")
        return []
    return in_turn(
        {"seconds": Row(f"walk, {content} (np.memmap)", "s", "")},
        lambda: _on_disk(path, megabits),
        lambda: _on_region("walk", path, borrower),
    )


def _on_region(job: str, path: Path, borrower: dict[str, str]) -> Sample:
    command = network.BORROWER.command(sys.executable, "-m", "benches.links.program", job, str(path), "region")
    # The compressed tier would keep pages off the link that is measured here.
    return measured([*command, path.name], borrower | {"WEFT_COMPRESSED_TIER": "off"})


def _on_disk(path: Path, megabits: int) -> Sample:
    with control_group() as group, throttled_disk(group, path, megabits * 125_000) as slow:
        program = [sys.executable, "-m", "benches.links.program", "walk", str(path), "disk", str(group)]
        return measured(["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(slow), *program])
