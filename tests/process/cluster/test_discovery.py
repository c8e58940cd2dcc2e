"""Machines of one network find their cluster by its secret alone. Their packets stay in namespaces of the test."""

import json
import re
from pathlib import Path

import pytest

from harness.network import machines
from tests.process.shell import Shell, shell

JOIN = re.compile(r"weft up --join ([^@\s]+)@")
pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def members(machine: Shell) -> list[str]:
    return [one["node_id"] for one in json.loads(machine.type(["status", "--json"]))["cluster"]["members"]]


def test_secret_is_enough_to_join(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_DISCOVERY", "on")
    with (
        machines(tmp_path, "ada", "bob", "cyd", "dan") as (first, second, third, fourth),
        shell(first) as ada,
        shell(second) as bob,
        shell(third) as cyd,
        shell(fourth) as dan,
    ):
        [secret] = JOIN.findall(ada.type(["up", "--lend", "64MiB"]))
        began = dan.type(["up", "--lend", "64MiB"])
        assert f"This network already has the cluster of ada at {first.address}:8080." in began
        [other] = JOIN.findall(began)

        assert f"found the cluster of ada at http://{first.address}:8080" in bob.type(
            ["up", "--lend", "64MiB", "--join", secret]
        )
        refused = cyd.type(["up", "--join", "0" * 64], status=1)
        assert "no cluster with this secret was found" in refused
        assert "ada at" in refused
        assert "dan at" in refused
        assert "found the cluster of dan" in cyd.type(["up", "--lend", "64MiB", "--join", other])
        assert (members(ada), members(dan)) == (["ada", "bob"], ["cyd", "dan"])
