"""What is wrong with the cluster, in the few words that head the dashboard, `weft top` and `weft status`."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from weft.api.ledger import LedgerInfo
from weft.api.overview import CoordinatorOverview, EngineOverview, FailedJob, NodeOverview
from weft.model.health import Condition

_NAMED_MAX: Final = 2
"""More names would push the consequences out of a line of 80 columns."""
_WORDS: Final = {"lost": "damaged", "unknown": "of unknown health"}
_TROUBLES: Final = (*_WORDS.values(), "degraded", "failed", "unavailable", "unreachable", "unresponsive")


def coordinator_troubles(coordinators: Sequence[CoordinatorOverview]) -> list[str]:
    """The coordinators that are down, and those that run although their machines were removed."""
    groups = {
        "offline": [one for one in coordinators if one.role == "offline" and not one.is_removed],
        "running on a removed machine": [one for one in coordinators if one.role != "offline" and one.is_removed],
    }
    return [
        f"{_subject('coordinator', [one.address.partition('://')[2] for one in found])} {state}"
        for state, found in groups.items()
        if found
    ]


def machine_troubles(nodes: Sequence[NodeOverview]) -> list[str]:
    """The lenders that are down, and the machines that others cannot reach."""
    lenders = [node for node in nodes if node.lent_bytes or node.held_bytes]
    groups = {
        "offline": [node.id for node in lenders if node.status == "offline"],
        "unresponsive": [node.id for node in lenders if node.status == "suspect"],
        "having network trouble": [node.id for node in nodes if node.trouble and node.status == "online"],
    }
    return [f"{_subject('machine', names)} {state}" for state, names in groups.items() if names]


def other_troubles(
    conditions: Iterable[Condition],
    failed: Sequence[FailedJob],
    engines: Iterable[EngineOverview],
    ledger: LedgerInfo,
    objects_unavailable: int,
) -> list[str]:
    """The data that cannot be used or lacks replicas, failed jobs, and the engines and log replicas that are down."""
    counts = Counter(("region", _WORDS.get(condition, condition)) for condition in conditions)
    counts["object", "unavailable"] = objects_unavailable
    counts["job", "failed"] = len(failed)
    counts.update(("engine", engine.state) for engine in engines)
    counts["log replica", "unavailable"] = sum(layer.health == "unavailable" for layer in ledger.layers)
    return [
        f"{count} {noun}{'s' * (count > 1)} {state}"
        for (noun, state), count in counts.items()
        if count and state in _TROUBLES
    ]


def _subject(noun: str, names: Sequence[str]) -> str:
    if len(names) == 1:
        return f"{noun} {names[0]} is"
    return f"{noun}s {' and '.join(names)} are" if len(names) <= _NAMED_MAX else f"{len(names)} {noun}s are"
