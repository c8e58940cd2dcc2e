"""Reads between two processes of one machine, as a suite of `make bench`.

The reader maps memory that Weft allocated, so the floor is a memcpy inside one process. The kernel copies memory that
the program allocated and registered, so the floor is that system call from C. A memcpy of cached bytes takes almost no
time. So an absolute time and rate are promised for allocated memory, and for registered memory a ratio to the kernel's
copy, which takes 1 to 2 µs.
"""

from benches.rounds import Row, floor_program, heading, in_turn, shown, weft_program

KIB, MIB = 1 << 10, 1 << 20
SIZES = ((4 * KIB, "p50_us", "µs", 20_000), (64 * KIB, "gb_per_s", "GB/s", 5_000), (MIB, "gb_per_s", "GB/s", 600))
PROMISED = {"allocated 4 KiB, hot": (3.0, "≤ 1.00"), "allocated 64 KiB, hot": (15.0, "≥ 1.00")}
"""The promised figure, and the bound for the ratio of Weft's figure to it."""


def run() -> list[Row]:
    heading("neighbours (reads from Python; the floor is memcpy in one process, or the kernel's copy between two)")
    rows: list[Row] = []
    for memory, way, processes in (("allocated", "mapped", "one"), ("registered", "ipc", "two")):
        for size_bytes, key, unit, count in SIZES:
            for pace in ("hot", "walk"):
                bound = "≤ 3.00" if memory == "registered" and size_bytes == 4 * KIB else ""
                rows += in_turn(
                    {key: Row(f"{memory} {size_bytes // KIB} KiB, {pace}", unit, bound)},
                    lambda: floor_program("copy", pace, size_bytes, count, processes),  # noqa: B023
                    lambda: weft_program("endpoint", "read", size_bytes, count, way, pace),  # noqa: B023
                )
    heading("neighbours: promised figures for allocated memory (the floor is the promise)")
    return rows + promises(rows)


def promises(measured: list[Row]) -> list[Row]:
    """Compares samples that were already taken with the promised figures."""
    made = []
    for row in measured:
        if row.name in PROMISED:
            figure, bound = PROMISED[row.name]
            made += shown(Row(row.name, row.unit, bound, floor=[figure], weft=row.weft))
    return made
