"""What is wrong with the cluster, in the few words that head the dashboard, `weft top` and `weft status`."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from weft.api.ledger import LedgerInfo
from weft.api.overview import EngineOverview, FailedJob, NodeOverview, RegionOverview

_NAMED_MAX: Final = 2
"""More names would push the consequences out of a line of 80 columns."""


def machine_troubles(nodes: Sequence[NodeOverview]) -> list[str]:
    """The lenders that are down, and the machines that others cannot reach."""
    lenders = [node for node in nodes if node.lent_bytes or node.held_bytes]
    groups = {
        "offline": [node.id for node in lenders if node.status == "offline"],
        "unresponsive": [node.id for node in lenders if node.status == "suspect"],
        "having network trouble": [node.id for node in nodes if node.trouble and node.status == "online"],
    }
    return [f"{_machines(names)} {state}" for state, names in groups.items() if names]


def other_troubles(
    regions: Iterable[RegionOverview],
    failed: Sequence[FailedJob],
    engines: Iterable[EngineOverview],
    ledger: LedgerInfo,
) -> list[str]:
    """The regions that cannot be used, the failed jobs, and the engines and log replicas that are down."""
    counts = Counter(("region", region.condition) for region in regions)
    counts["job", "failed"] = len(failed)
    counts.update(("engine", engine.state) for engine in engines)
    counts["log replica", "unavailable"] = sum(layer.health == "unavailable" for layer in ledger.layers)
    return [
        f"{count} {noun}{'s' * (count > 1)} {state}"
        for (noun, state), count in counts.items()
        if count and state in ("damaged", "failed", "unavailable", "unreachable", "unresponsive")
    ]


def _machines(names: Sequence[str]) -> str:
    if len(names) == 1:
        return f"machine {names[0]} is"
    return f"machines {' and '.join(names)} are" if len(names) <= _NAMED_MAX else f"{len(names)} machines are"
