"""The pages made from the code are current, and the tables that they take their words from are complete and right."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import asdict, replace

import weft
from tests.house.client_stub import client_stub
from tests.house.references import (
    CLIENT_STUB,
    COMMAND,
    MAKERS,
    PAGES,
    RECIPES,
    REMEDIES,
    ROOT,
    VARIABLES,
    error_classes,
    variables_in_code,
    with_programs,
)
from weft import config
from weft.config import Profile
from weft.config.availability import read_availability_policy
from weft.config.layers import read_layer_settings
from weft.coordinator.limits import limits_of

LAYERS = {
    "DA_RPC_URL": "http://127.0.0.1:1",
    "DA_NAMESPACE": "0" * 58,
    "ENABLE_FALLBACK": "true",
    "FALLBACK_DA_TYPE": "quorum,emergency",
    "QUORUM_VALIDATORS": "http://127.0.0.1:2",
    "EMERGENCY_DA_URL": "http://127.0.0.1:3",
}
"""Settings that make the coordinator read those of every layer."""


@pytest.mark.parametrize("page", MAKERS)
def test_page_is_current(page: str) -> None:
    assert (PAGES / page).read_text() == MAKERS[page](), f"docs/reference/{page} is stale; renew it: {COMMAND}"


def test_python_reference_has_every_public_class_and_function() -> None:
    listed = re.findall(r"^\.\. auto\w+:: weft\.(\w+)$", (PAGES / "python.md").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(name for name in weft.__all__ if callable(getattr(weft, name)))


def test_types_of_the_client_are_current() -> None:
    assert CLIENT_STUB.read_text() == client_stub(), f"{CLIENT_STUB.name} is stale; renew it: {COMMAND}"


def test_mypy_refuses_a_misspelt_field_of_the_client(tmp_path: Path) -> None:
    program = "import weft\nport: int | None = weft.Client().get_endpoint(1).tcp_port\n"
    program += "weft.Client().register_endpoint(0, transport_type='tcp', tcp_adr='x')\n"
    (tmp_path / "program.py").write_text(program)
    command = [sys.executable, "-m", "mypy", str(tmp_path / "program.py")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    (error,) = (line for line in done.stdout.splitlines() if ": error:" in line)
    assert ':3: error: Unexpected keyword argument "tcp_adr"' in error


def test_recipes_show_programs_as_they_are() -> None:
    shown = 0
    for path in RECIPES:
        recipe = path.read_text()
        assert recipe == with_programs(recipe), f"docs/recipes/{path.name} has an old program; renew it: {COMMAND}"
        shown += recipe.count("<!-- examples/")
    assert shown >= 5


def test_every_error_has_a_remedy() -> None:
    classes = error_classes()
    lacking = {code for code, kind in classes.items() if not kind.__subclasses__()} - {*REMEDIES, "broken"}
    assert lacking == set(), "add what a caller does about these errors to tests/house/remedies.toml"
    assert {*REMEDIES} - {*classes} == set(), "these errors of tests/house/remedies.toml no longer exist"


def test_every_variable_is_described() -> None:
    described = {name for variables in VARIABLES.values() for name in variables}
    in_code = variables_in_code()
    assert "WEFT_HOST" in in_code, "variables of the C interface are no longer found"
    assert in_code - described == set(), "describe these variables in tests/house/variables.toml"
    assert described - in_code == set(), "no code reads these variables of tests/house/variables.toml"


def test_defaults_of_variables_are_right(tmp_path: Path) -> None:
    def read(**changed: str) -> list[object]:
        env = {"WEFT_DATA_DIR": str(tmp_path), "WEFT_SECRET": "a secret for tests", **LAYERS, **changed}
        settings = config.read_coordinator_settings(env)
        # Some are None unless they are given; their defaults are beside the rules that use them.
        optional = [field for field, value in asdict(Profile()).items() if value is None]
        return [
            replace(
                settings,
                term_lease_ms=None,
                is_journal_given=False,
                profile=replace(settings.profile, **dict.fromkeys(optional)),
            ),
            limits_of(settings),
            read_availability_policy(env),
            read_layer_settings({**env, **({} if "USE_MOCK_DA" in changed else {"USE_MOCK_DA": "false"})}),
            config.rdma_choice(env),
        ]

    defaults = {
        name: value[1]
        for variables in VARIABLES.values()
        for name, (default, _) in variables.items()
        if name not in {*LAYERS, "WEFT_DATA_DIR"} and (value := re.fullmatch(r"`([^`]+)`", default))
    }
    assert len(defaults) > 25
    unset = read()
    assert read(DA_RETRY_COUNT="4") != unset, "a wrong default must be noticed"
    assert [name for name, default in defaults.items() if read(**{name: default}) != unset] == []
