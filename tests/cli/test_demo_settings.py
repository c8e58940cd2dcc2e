"""The demo ignores settings that its user has for a real cluster."""

import pytest

from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS


@pytest.mark.parametrize(("variable", "value"), [("WEFT_JOURNAL", "none"), ("DA_RPC_URL", "none")])
def test_demo_ignores_users_settings(variable: str, value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(variable, value)  # A coordinator that reads this refuses to start.
    with Crew({"WEFT_SECRET": "a secret for tests"}, without=OWN_SETTINGS) as crew:
        assert start_coordinator(crew).startswith("http://127.0.0.1:")
