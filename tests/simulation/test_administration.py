"""An administrator's actions among faults, in the short form. `make sim` runs 500 seeds.

Each canary restores a rule of version 0.4, and the simulation must detect it. It begins at a seed that does.
"""

import itertools
from collections import Counter

import pytest

from tests.simulation.administration import ViolationError, run_seed
from weft.coordinator.handlers.secret import SecretHandlers
from weft.machine.rotation.machines import Machine

SEEDS_MAX = 40


def detects(violation: str, first_seed: int) -> bool:
    for seed in itertools.islice(itertools.count(first_seed), SEEDS_MAX):
        try:
            run_seed(seed)
        except ViolationError as error:
            if violation in str(error):
                return True
    return False


def test_access_and_status_are_right_among_faults() -> None:
    counts = sum(map(run_seed, (1, 2, 3)), Counter[str]())
    assert all(counts[what] for what in ("rotate", "remove", "clone", "secrets obtained", "status failing")), counts


def test_removal_by_name_alone_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.core.node.names_of", lambda *_: {})
    monkeypatch.setattr(Machine, "removed", [])
    monkeypatch.setattr(SecretHandlers, "_may_receive", lambda *_: True)
    assert detects("has a removed key", 2)


def test_secret_for_every_holder_of_a_key_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.machine.rotation.recipients._refuse_clones", lambda *_: None)
    monkeypatch.setattr(SecretHandlers, "_may_receive", lambda *_: True)
    assert detects("was not listed", 13)


def test_skipping_a_silent_machine_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.machine.rotation.recipients._absent", lambda *_, **__: set())
    assert detects("locked out without a refusal", 21)


def test_status_that_ignores_the_journal_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.coordinator.app.write_trouble", lambda *_: None)
    assert detects("a write fails", 1)
