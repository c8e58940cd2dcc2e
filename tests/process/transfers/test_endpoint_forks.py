"""Endpoints after a fork: the child cannot use them, and the parent's go on working."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

FORKED = Path(__file__).parents[1] / "programs" / "forked.py"

pytestmark = pytest.mark.process


def run(what: str, transport: str) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", FORKED, what, transport],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
        env=os.environ | {"WEFT_TRANSPORT": transport},
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr[-2000:]
    return done.stdout.splitlines()


@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_child_cannot_use_parents_endpoint(transport: str) -> None:
    *calls, own, parent = run("use", transport)
    refused = ("read_now", "read", "notify", "ask", "wait", "accept", "register", "connect")
    assert calls == [f"{call} closed True" for call in refused]
    assert (own, parent) == ("an own endpoint True", "the parent went on")


@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_exiting_child_leaves_parents_endpoint_open(transport: str) -> None:
    assert run("leave", transport) == ["the parent went on"]
