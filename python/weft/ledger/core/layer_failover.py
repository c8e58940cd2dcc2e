"""Failover between availability layers: a state machine that is driven by checks of the layers.

    standing     evidence             next
    healthy      failed               warning
    warning      out, to secondary    degraded

`EDGES` is the complete table of transitions. Failures and successes are counted, never timed, so a clock that jumps
changes nothing. A slow primary passes its check. A primary that answers that it is unavailable fails it, even if the
answer is well formed.

What if the primary fails again while it is recovering? Then one failed check is enough. What if the process starts in
the middle of an outage? `begin` accounts for that: while blobs are pending, the way back to healthy leads through
recovering, whatever the first check says.
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from weft.model.availability import Evidence, LayerStanding, Role, Thresholds, Watched

_OUT: Final = {
    Evidence.OUT_TO_SECONDARY: LayerStanding.DEGRADED,
    Evidence.OUT_TO_EMERGENCY: LayerStanding.EMERGENCY,
    Evidence.OUT_OF_LAYERS: LayerStanding.UNAVAILABLE,
}
_FALLEN: Final = (LayerStanding.DEGRADED, LayerStanding.EMERGENCY, LayerStanding.UNAVAILABLE)

EDGES: Final[Mapping[tuple[LayerStanding, Evidence], LayerStanding]] = MappingProxyType(
    {
        (LayerStanding.HEALTHY, Evidence.SUCCEEDED): LayerStanding.HEALTHY,
        (LayerStanding.HEALTHY, Evidence.FAILED): LayerStanding.WARNING,
        (LayerStanding.WARNING, Evidence.FAILED): LayerStanding.WARNING,
        (LayerStanding.WARNING, Evidence.SUCCEEDED): LayerStanding.HEALTHY,
        **{(LayerStanding.WARNING, out): fallen for out, fallen in _OUT.items()},
        **{(before, out): fallen for before in _FALLEN for out, fallen in _OUT.items()},
        **{(before, Evidence.RECOVERED): LayerStanding.RECOVERING for before in _FALLEN},
        (LayerStanding.RECOVERING, Evidence.RECOVERED): LayerStanding.RECOVERING,
        **{(LayerStanding.RECOVERING, out): fallen for out, fallen in _OUT.items()},
        (LayerStanding.RECOVERING, Evidence.RECONCILED): LayerStanding.HEALTHY,
    }
)
"""(standing, evidence) → standing. `docs/reference/availability.md` shows this table, and a test compares the two."""

ACTIVE: Final[Mapping[LayerStanding, Role | None]] = MappingProxyType(
    {
        LayerStanding.HEALTHY: Role.PRIMARY,
        LayerStanding.WARNING: Role.PRIMARY,
        LayerStanding.DEGRADED: Role.SECONDARY,
        LayerStanding.EMERGENCY: Role.EMERGENCY,
        LayerStanding.RECOVERING: Role.PRIMARY,
        LayerStanding.UNAVAILABLE: None,
    }
)
"""The layer that takes writes, by standing."""


def begin(*, secondary: bool | None, emergency: bool | None, has_pending: bool) -> Watched:
    """The state before the first check. While blobs are pending, an earlier outage is not over."""
    watched = Watched(secondary=secondary, emergency=emergency)
    if not has_pending:
        return watched
    fallen = replace(watched, primary=False)
    return replace(fallen, standing=_OUT[_out(fallen)])


def observe(watched: Watched, role: Role, healthy: bool, thresholds: Thresholds) -> Watched:
    """The state after one more check of one layer."""
    if role is not Role.PRIMARY:
        seen = replace(watched, **{role.value: healthy})
        return _step(seen, _out(seen)) if seen.standing in _FALLEN else seen
    if healthy:
        return _observe_success(watched, thresholds)
    failed = replace(watched, primary=False, failures=watched.failures + 1, successes=0)
    if failed.standing in (LayerStanding.HEALTHY, LayerStanding.WARNING):
        failed = _step(failed, Evidence.FAILED)
        if failed.failures < thresholds.failures:
            return failed
    return _step(failed, _out(failed))


def reconcile(watched: Watched) -> Watched:
    """The state after the primary has received all pending blobs. Changes only a recovering one."""
    return _step(watched, Evidence.RECONCILED) if watched.standing is LayerStanding.RECOVERING else watched


def draw() -> Iterator[str]:
    """Yield the table as lines of Markdown, for the documentation. A dot marks a transition that does not exist."""
    yield f"| state | {' | '.join(evidence.value for evidence in Evidence)} |"
    yield "|---" * (len(Evidence) + 1) + "|"
    for before in LayerStanding:
        cells = [EDGES[before, evidence].value if (before, evidence) in EDGES else "·" for evidence in Evidence]
        yield f"| **{before.value}** | {' | '.join(cells)} |"


def _observe_success(watched: Watched, thresholds: Thresholds) -> Watched:
    passed = replace(watched, primary=True, failures=0, successes=watched.successes + 1)
    if passed.standing in (LayerStanding.HEALTHY, LayerStanding.WARNING):
        return _step(passed, Evidence.SUCCEEDED)
    if passed.standing is LayerStanding.RECOVERING or passed.successes >= thresholds.successes:
        return _step(passed, Evidence.RECOVERED)
    return passed


def _out(watched: Watched) -> Evidence:
    if watched.secondary:
        return Evidence.OUT_TO_SECONDARY
    return Evidence.OUT_TO_EMERGENCY if watched.emergency else Evidence.OUT_OF_LAYERS


def _step(watched: Watched, evidence: Evidence) -> Watched:
    return replace(watched, standing=EDGES[watched.standing, evidence])
