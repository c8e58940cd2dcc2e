"""Failover between availability layers: each transition of the table, and the effect of sequences of checks."""

import itertools
from pathlib import Path

import pytest

from weft.ledger.core.layer_failover import ACTIVE, EDGES, begin, draw, observe, reconcile
from weft.model.availability import Evidence, LayerStanding, Role, Thresholds, Watched

GOOD, BAD = True, False
S, E = LayerStanding, Evidence
OUT = (E.OUT_TO_SECONDARY, E.OUT_TO_EMERGENCY, E.OUT_OF_LAYERS)


SEED = Thresholds()


def standings_after(primary: str, watched: Watched | None = None, thresholds: Thresholds = SEED) -> list[LayerStanding]:
    """Return the standing after each check of the primary: `.` for a success, `x` for a failure."""
    watched = watched or Watched(secondary=True, emergency=True)
    standings = []
    for sign in primary:
        watched = observe(watched, Role.PRIMARY, sign == ".", thresholds)
        standings.append(watched.standing)
    return standings


@pytest.mark.parametrize(
    ("before", "evidence", "after"),
    [
        (S.HEALTHY, E.SUCCEEDED, S.HEALTHY),
        (S.HEALTHY, E.FAILED, S.WARNING),
        (S.WARNING, E.SUCCEEDED, S.HEALTHY),
        (S.WARNING, E.FAILED, S.WARNING),
        (S.RECOVERING, E.RECOVERED, S.RECOVERING),
        (S.RECOVERING, E.RECONCILED, S.HEALTHY),
        *((before, OUT[0], S.DEGRADED) for before in S if before is not S.HEALTHY),
        *((before, OUT[1], S.EMERGENCY) for before in S if before is not S.HEALTHY),
        *((before, OUT[2], S.UNAVAILABLE) for before in S if before is not S.HEALTHY),
        *((before, E.RECOVERED, S.RECOVERING) for before in (S.DEGRADED, S.EMERGENCY, S.UNAVAILABLE)),
    ],
)
def test_each_transition_matches_table(before: LayerStanding, evidence: Evidence, after: LayerStanding) -> None:
    assert EDGES[before, evidence] is after


def test_table_has_no_other_transitions() -> None:
    assert len(EDGES) == 6 + 15 + 3


@pytest.mark.parametrize("failures", [1, 3])
@pytest.mark.parametrize("successes", [1, 2])
def test_all_reachable_states_have_transitions(failures: int, successes: int) -> None:
    thresholds = Thresholds(failures=failures, successes=successes)
    inputs = [(role, healthy) for role in Role for healthy in (GOOD, BAD)]
    reached = {Watched(secondary=True, emergency=False), begin(secondary=False, emergency=True, has_pending=True)}
    waiting, seen = list(reached), set()
    while waiting:
        watched = waiting.pop()
        for role, healthy in inputs:
            after = observe(watched, role, healthy, thresholds)
            for one in (after, reconcile(after)):
                capped = Watched(
                    **{name: getattr(one, name) for name in ("standing", "primary", "secondary", "emergency")},
                    failures=min(one.failures, 4),
                    successes=min(one.successes, 4),
                )
                seen.add(capped.standing)
                if capped not in reached:
                    reached.add(capped)
                    waiting.append(capped)
    assert seen == set(LayerStanding) - ({S.WARNING} if failures == 1 else set())


def test_one_failure_is_warning_until_next_success() -> None:
    assert standings_after("x.") == [S.WARNING, S.HEALTHY]
    assert standings_after("xx.xx.") == [S.WARNING, S.WARNING, S.HEALTHY] * 2


def test_outage_needs_three_failures_in_a_row() -> None:
    assert standings_after("x.x.xxx")[-1] is S.DEGRADED
    assert S.DEGRADED not in standings_after("x.x.xx")


def test_recovery_starts_after_two_successes_by_default() -> None:
    # The original reset its counter at the first success, and so never reconciled with the default threshold.
    standings = standings_after("..." + "x" * 10 + "." * 20)
    assert standings.index(S.DEGRADED) == 5
    assert standings.index(S.RECOVERING) == 14
    assert standings.count(S.HEALTHY) == 3, "healthy only after the reconciliation"
    assert standings_after("xxx.", thresholds=Thresholds(successes=1))[-1] is S.RECOVERING


def test_single_success_does_not_start_recovery() -> None:
    assert standings_after("xxx.x.x.x")[3:] == [S.DEGRADED] * 6


def test_only_reconciliation_ends_recovery() -> None:
    recovering = Watched(standing=S.RECOVERING)
    assert reconcile(recovering).standing is S.HEALTHY
    for standing in set(LayerStanding) - {S.RECOVERING}:
        assert reconcile(Watched(standing=standing)).standing is standing


def test_failure_during_recovery_is_an_outage() -> None:
    assert standings_after("xxx..x")[-1] is S.DEGRADED


@pytest.mark.parametrize(
    ("secondary", "emergency", "standing"),
    [
        (True, True, S.DEGRADED),
        (True, None, S.DEGRADED),
        (False, True, S.EMERGENCY),
        (None, True, S.EMERGENCY),
        (False, False, S.UNAVAILABLE),
        (None, None, S.UNAVAILABLE),
    ],
)
def test_outage_fails_over_to_first_healthy_layer(
    secondary: bool | None, emergency: bool | None, standing: LayerStanding
) -> None:
    assert standings_after("xxx", Watched(secondary=secondary, emergency=emergency))[-1] is standing


def test_fallback_changes_during_outage_apply_at_once() -> None:
    watched = Watched(standing=S.DEGRADED, primary=False, secondary=True, emergency=True)
    for role, healthy, expected in (
        (Role.SECONDARY, BAD, S.EMERGENCY),
        (Role.EMERGENCY, BAD, S.UNAVAILABLE),
        (Role.EMERGENCY, GOOD, S.EMERGENCY),
        (Role.SECONDARY, GOOD, S.DEGRADED),
    ):
        watched = observe(watched, role, healthy, Thresholds())
        assert watched.standing is expected


def test_fallback_changes_have_no_effect_while_primary_works() -> None:
    for standing in (S.HEALTHY, S.WARNING, S.RECOVERING):
        for role, healthy in itertools.product((Role.SECONDARY, Role.EMERGENCY), (GOOD, BAD)):
            assert observe(Watched(standing=standing), role, healthy, Thresholds()).standing is standing


def test_threshold_of_one_skips_warning() -> None:
    assert standings_after("x", thresholds=Thresholds(failures=1)) == [S.DEGRADED]


def test_start_with_pending_blobs_continues_outage() -> None:
    begun = begin(secondary=True, emergency=None, has_pending=True)
    assert begun.standing is S.DEGRADED
    assert standings_after("..", begun) == [S.DEGRADED, S.RECOVERING]
    assert begin(secondary=True, emergency=None, has_pending=False).standing is S.HEALTHY


def test_failure_before_first_success_is_only_warning() -> None:
    # The original counted the time since a success that had not happened yet.
    assert standings_after("x", begin(secondary=True, emergency=True, has_pending=False)) == [S.WARNING]


def test_active_layer_for_each_standing() -> None:
    assert {standing: ACTIVE[standing] for standing in LayerStanding} == {
        S.HEALTHY: Role.PRIMARY,
        S.WARNING: Role.PRIMARY,
        S.DEGRADED: Role.SECONDARY,
        S.EMERGENCY: Role.EMERGENCY,
        S.RECOVERING: Role.PRIMARY,
        S.UNAVAILABLE: None,
    }


def test_documentation_has_current_table() -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference" / "availability.md").read_text()
    assert "\n".join(draw()) in page
