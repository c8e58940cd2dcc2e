"""Faults in a shared range against the C floor of a fault and against `set_owner`, and a solver on two machines."""

import os
from collections.abc import Callable
from functools import partial

from benches.rounds import ROUNDS, Row, Sample, floor_program, heading, in_turn, shown
from harness import network
from harness.clusters import DEADLINE_S, ENCRYPTED, Cluster, Host, reply
from harness.unavailable import Unavailable

MODES = ("first-touch", "coherent")
FIGURES = {"first_us": "first write", "scan_us": "in order", "read_us": "remote read"}
SHAPES = ((32_768, 512), (4_096, 4_096))
"""Each grid has 128 MiB. A row of the first is one page, and one of the second eight."""
DELAY_MS = 0.25


def run() -> list[Row]:
    os.environ["WEFT_TCP_CONGESTION"] = "cubic"
    return faults() + solver()


def faults() -> list[Row]:
    """Each round runs the floor, `set_owner` and both modes. The manager reads in the last two runs."""
    heading("shared ranges (two pagers, encrypted; the floor is a fault over plain TCP in C)")
    with Cluster(ENCRYPTED, 1, 2) as cluster:
        programs: dict[str, Callable[[], Sample]] = {
            "floor": partial(floor_program, "paging", "unpinned", "random", 1, 0, 6_000, "cubic", "thread", "block"),
            **{mode: partial(cluster.measure, "benches.ranges.faults", mode, 1) for mode in ("set_owner", *MODES)},
            **{f"{mode} 0": partial(cluster.measure, "benches.ranges.faults", mode, 0) for mode in MODES},
        }
        rounds = [{name: program() for name, program in programs.items()} for _ in range(ROUNDS)]

    def row(name: str, floor: tuple[str, str], weft: tuple[str, str], bound: str = "") -> Row:
        return Row(name, "µs", bound, *([one[program][key] for one in rounds] for program, key in (floor, weft)))

    floor, today = ("floor", "p50_us"), ("set_owner", "read_us")
    rows = shown(
        *(row(f"{mode}, {name}", floor, (mode, key)) for mode in MODES for key, name in FIGURES.items()),
        row("coherent, change of owner", floor, ("coherent", "change_us")),
    )
    heading("a remote read, against one after set_owner")
    names = {mode: mode for mode in MODES} | {f"{mode} 0": f"{mode}, by manager" for mode in MODES}
    return rows + shown(*(row(name, today, (program, "read_us"), "≤ 1.20") for program, name in names.items()))


def solver() -> list[Row]:
    heading(f"the stencil solver on two machines, {2 * DELAY_MS} ms apart, against two processes on shared memory")
    rows: list[Row] = []
    try:
        with (
            network.link(DELAY_MS),
            Cluster(ENCRYPTED, 1, 2, network.LENDER, address=network.LENDER.address) as first,
            Host(ENCRYPTED | first.settings | {"WEFT_SECRET": first.secret}, network.BORROWER) as second,
        ):
            for shape in SHAPES:
                name = "x".join(map(str, shape))
                rows += in_turn(
                    {"first_s": Row(f"{name}, new pages", "s", ""), "again_s": Row(name, "s", "≤ 1.20")},
                    partial(first.measure, "benches.ranges.stencil", *shape, "local"),
                    partial(on_both, first, second, shape),
                )
    except Unavailable as reason:
        print(f"skipped: {reason}")
    return rows


def on_both(first: Host, second: Host, shape: tuple[int, int]) -> Sample:
    nodes = [
        host.start("stencil", "-m", "benches.ranges.stencil", *map(str, (*shape, node)))
        for node, host in enumerate((first, second))
    ]
    sample = reply(nodes[0])
    for node in nodes:
        node.wait(DEADLINE_S)
    return sample
