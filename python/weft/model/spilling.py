"""Why a node cannot spill lent memory to its disk. A heartbeat has only numbers, so it carries an index."""

from typing import Final

OBSTACLES: Final = {
    "full": "its disk has less than 1 GiB free; free some space, or set WEFT_DATA_DIR to another disk",
    "failed": "its disk has write errors; check `dmesg` there, or set WEFT_DATA_DIR to another disk",
    "unsuitable": "its data directory is read-only, in memory, on NFS or on ZFS; set WEFT_DATA_DIR to another disk",
    "pinned": "an RDMA device pins the memory; lend less, or set WEFT_RDMA=off",
}
"""New entries go at the end."""


def obstacle_number(kind: str | None) -> int:
    """The number of an obstacle; 0 for none, and if spilling is turned off."""
    return [*OBSTACLES].index(kind) + 1 if kind in OBSTACLES else 0


def describe_obstacle(number: int) -> str:
    """The cause and the remedy; empty for 0."""
    if not number:
        return ""
    return [*OBSTACLES.values()][number - 1] if 0 < number <= len(OBSTACLES) else "see the node's log"
