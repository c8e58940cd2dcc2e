"""A checkout whose Rust core is not built: the coordinator works, and everything else names the remedy."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness.servers import Coordinator
from tests.process.conftest import DEADLINE_S
from tests.process.manual.test_documentation import ROOT
from tests.process.manual.transcripts import steps_of
from weft.cli.demo.crew import Crew

pytestmark = pytest.mark.process


@pytest.fixture
def unbuilt(tmp_path: Path) -> dict[str, str]:
    """The variables with which Python finds only Weft's sources."""
    (tmp_path / "weft").mkdir()
    for entry in (ROOT / "python" / "weft").iterdir():
        if entry.suffix != ".so":
            (tmp_path / "weft" / entry.name).symlink_to(entry)
    return {"PYTHONPATH": str(tmp_path), "WEFT_DATA_DIR": str(tmp_path / "data")}


def run(variables: dict[str, str], *command: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=DEADLINE_S)


def start_coordinator(crew: Crew, variables: dict[str, str]) -> str:
    child = crew.start("coordinator", "-m", "weft.cli", "coordinator", "--port", "0", environment=variables)
    child.line_with("the Rust core is not built", DEADLINE_S)
    return child.line_with("listening on", DEADLINE_S).split()[-1]


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.parametrize("system", ["DSDN coordinator", "orchestratord", "Exchange endpoints"])
def test_example_of_original_system_runs(system: str, crew: Crew, unbuilt: dict[str, str]) -> None:
    introduction, *sections = (ROOT / "docs" / "guide" / "originals.md").read_text().split("\n## ")
    functions = "".join(step.typed for step in steps_of(introduction))
    steps = list(steps_of(next(one for one in sections if system in one.partition("\n")[0])))
    [start] = [step.typed for step in steps if "weft coordinator" in step.typed]
    url = start_coordinator(crew, unbuilt | dict(word.split("=") for word in start.split() if "=" in word))
    requests = [step for step in steps if step.shown]
    assert requests
    for step in requests:
        command = step.typed.replace("localhost:8080", url).replace("localhost:8000", url)
        assert step.matches(run({}, "sh", "-c", functions + command).stdout), command


def test_http_client_works(crew: Crew, unbuilt: dict[str, str]) -> None:
    variables = unbuilt | {"WEFT_COORDINATOR": start_coordinator(crew, unbuilt)}
    done = run(variables, sys.executable, str(ROOT / "examples" / "endpoint_exchange.py"))
    assert "nodes 0 and 1: rdma" in done.stdout, done.stderr


@pytest.mark.parametrize(
    ("command", "settings", "feature"),
    [
        ("node --lend 1MiB", {}, "`weft node`"),
        ("run --local 1GiB -- true", {}, "`weft run`"),
        ("coordinator --port 0", {"WEFT_ENCRYPTION": "on"}, "an encrypted cluster"),
        ("coordinator --port 0 --host 0.0.0.0", {"WEFT_SECRET": "s" * 32}, "encrypting the traffic to 0.0.0.0"),
        ("coordinator --port 0", {"WEFT_PEERS": "http://127.0.0.1:1,http://127.0.0.1:2"}, "(WEFT_PEERS)"),
    ],
)
def test_feature_names_the_core(command: str, settings: dict[str, str], feature: str, unbuilt: dict[str, str]) -> None:
    done = run(unbuilt | settings, sys.executable, "-m", "weft.cli", *command.split())
    [message] = done.stderr.splitlines()
    assert done.returncode != 0
    assert f"{feature} needs Weft's Rust core, which is not built; run `make build`" in message


def test_first_coordinator_with_the_core_encrypts(unbuilt: dict[str, str]) -> None:
    directory = Path(unbuilt["WEFT_DATA_DIR"])
    for variables, setting in (({"PYTHONPATH": unbuilt["PYTHONPATH"]}, "off"), ({}, "on")):
        with Coordinator(directory, **variables) as coordinator:
            assert coordinator.client.get("/health").headers["weft-encryption"] == setting


def test_other_machines_are_served_if_encryption_is_turned_off(unbuilt: dict[str, str], tmp_path: Path) -> None:
    variables = {"PYTHONPATH": unbuilt["PYTHONPATH"], "WEFT_SECRET": "s" * 32, "WEFT_ENCRYPTION": "off"}
    with Coordinator(tmp_path / "open", "--host", "0.0.0.0", **variables) as coordinator:
        assert coordinator.client.get("/ready").is_success


def test_help_and_library_name_the_core(unbuilt: dict[str, str]) -> None:
    assert "Needs the Rust core" in run(unbuilt, sys.executable, "-m", "weft.cli", "--help").stdout
    assert "`make build`" in run(unbuilt, sys.executable, "-c", "import weft; weft.connect").stderr.splitlines()[-1]
