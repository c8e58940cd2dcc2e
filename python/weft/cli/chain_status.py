"""How `weft status` shows the members of a chain."""

from rich.table import Table

from weft.api.chain import ChainStatus
from weft.cli.output import new_table


def member_table(status: ChainStatus) -> Table:
    """The members, for `weft status`."""
    table = new_table("member", "role", ">height", "key")
    for one in status.members:
        table.add_row(one.address, one.trouble or one.role, "-" if one.height is None else str(one.height), one.key)
    return table


def describe_margin(status: ChainStatus) -> str:
    """How many more members may fail."""
    left = status.failures_left
    if left < 0:
        verb = "works" if left == -1 else "work"
        return f"writes fail until {-left} more of the chain's {len(status.members)} members {verb}"
    return f"chain of {len(status.members)} members: {left or 'no'} more may fail"
