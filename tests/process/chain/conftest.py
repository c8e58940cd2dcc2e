"""Chains for the tests of this folder."""

import pytest

from harness.chain import RealChain
from harness.network import SWITCH, machines
from harness.processes import run_module
from harness.waiting import wait_until


@pytest.fixture
def chain(tmp_path):
    """A founded chain of four members on loopback, which have not started."""
    with RealChain(tmp_path) as made:
        made.found()
        yield made


@pytest.fixture
def hosts(tmp_path):
    """Four machines and a fifth for programs. This process reaches them through the switch."""
    with machines(tmp_path, "ada", "bob", "cyd", "dee", "user") as made, SWITCH.entered():
        yield made


def register(member, name, size=1, **headers):
    """Register an object, and retry as a client does until the write is acknowledged."""
    body, headers = {"hash": name, "size": size, "rf": 1}, {"weft-request-id": name, **headers}
    wait_until(
        lambda: member.ask("/object/register", body, **headers).status_code == 200, describe_failure=lambda: member.log
    )


def sizes(member):
    """The sizes of all objects by name, as a member has them."""
    return {one["hash"]: one["size"] for one in member.ask("/objects").json()["objects"]}


def weft(member, *arguments, **env):
    """Run a command on a member's machine."""
    return run_module("weft.cli", *arguments, **member.env | {"WEFT_COORDINATOR": member.url} | env)


def counter(member, name):
    text = member.ask("/metrics", accept="text/plain").text
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith(name))
