"""Checks the members of a chain."""

from typing import Final

from weft.cli.doctor.finding import Finding, limited
from weft.client.cluster import connect
from weft.client.connection.command_timeout import timeout_for
from weft.model.errors import WeftError

_REMEDIES: Final = {
    "failing engine": "see the coordinator's log there, which names the cause",
    "wrong clock": "synchronize its clock, for example with `timedatectl set-ntp true`",
    "rejects valid blocks": "check that it runs the same version of Weft, and see its log",
    "false blocks": "check that it runs the same version of Weft; if so, found a chain without it",
    "disconnected": "let the members reach each other's CometBFT port",
    "catching up": "wait; `weft status` shows its height",
}


def check_members(coordinator: str | None) -> list[Finding]:
    """The members that respond but do not work. Empty without a chain."""
    try:
        with connect(coordinator, timeout=timeout_for(coordinator)) as cluster:
            members = cluster.ask(cluster.coordinator.chain()).members
    except WeftError:
        return []
    return [
        limited("chain", found, meaning="it counts as faulty", remedy=_REMEDIES[one.trouble or one.role])
        for one in members
        if (found := one.describe_trouble())
    ]
