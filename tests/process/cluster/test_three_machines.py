"""`weft up` on three machines, typed as in the README."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.network import machines
from tests.process.conftest import MIB, content_of
from tests.process.shell import shell

JOIN = re.compile(r"weft up --join (\S+)")
# A dozen processes start one after the other, which takes long on a busy machine.
pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def test_three_machine_cluster_survives_restarts(tmp_path: Path) -> None:
    with (
        machines(tmp_path, "ada", "bob", "cyd") as (first, second, third),
        shell(first) as ada,
        shell(second) as bob,
        shell(third) as cyd,
        ThreadPoolExecutor() as threads,
    ):
        invitation = re.search(r"weft up --join (\S+)", ada.type(["up", "--lend", "64MiB"]))
        assert invitation is not None
        secret, _, host = invitation[1].partition("@")
        assert host == first.address
        refused = bob.type(["up", "--join", f"{'0' * 64}@{host}"], status=1)
        assert "has a different secret; `weft join` there prints the correct command" in refused
        assert "is already up on this machine" in ada.type(["up", "--name", "eve"], status=1)

        joining = ["up", "--join", invitation[1], "--lend", "64MiB"]
        list(threads.map(lambda machine: machine.type(joining), (bob, cyd)))
        members = json.loads(cyd.type(["status", "--json"]))["cluster"]["members"]
        assert [member["node_id"] for member in members] == ["ada", "bob", "cyd"]

        (first.home / "file").write_bytes(content := content_of(MIB))
        ada.type(["put", "file", "--name", "kept"])
        assert "over ada, bob, cyd, is ready" in bob.type(["region", "create", "shared", "48MiB"])
        for machine in (ada, bob, cyd):
            machine.type(["down"])
            # The flags and the cluster are remembered.
            machine.type(["up"])
        cyd.type(["get", "kept", "--output", "copy"])
        assert (third.home / "copy").read_bytes() == content
        [region] = json.loads(bob.type(["region", "list", "--json"]))["regions"]
        assert (region["name"], region["state"]) == ("shared", "ready")
        assert secret not in (third.home / ".local/share/weft/up.log").read_text()


def test_machine_with_cluster_of_its_own_joins(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob") as (first, second), shell(first) as ada, shell(second) as bob:
        to_ada, to_bob = (JOIN.findall(one.type(["up", "--lend", "64MiB"]))[0] for one in (ada, bob))
        assert "and the cluster's coordinator" in ada.type(["up", "--join", to_ada]), "it has that coordinator already"
        refused = bob.type(["up", "--join", f"{'0' * 64}@{first.address}"], status=1)
        assert "has a different secret" in refused
        assert "bob" in bob.type(["status"]), "its own cluster runs on"

        assert "earlier/1" in bob.type(["up", "--join", to_ada])
        members = json.loads(ada.type(["status", "--json"]))["cluster"]["members"]
        assert [member["node_id"] for member in members] == ["ada", "bob"]

        assert "earlier/2" in bob.type(["down", "--forget"])
        data = second.home / ".local/share/weft"
        assert {path.name for path in data.iterdir()} == {"earlier", "machine.key", "up.lock", "up.log"}
        assert (data / "earlier/1/journal.sqlite").exists()
        assert JOIN.findall(bob.type(["up", "--lend", "64MiB"]))[0] not in (to_ada, to_bob), "an old secret came back"


def test_down_asks_before_regions_lose_memory(tmp_path: Path) -> None:
    with machines(tmp_path, "ada") as (machine,), shell(machine) as ada:
        ada.type(["up", "--lend", "64MiB"])
        ada.type(["region", "create", "alone", "4MiB"])
        refused = ada.type(["down"], status=1)
        assert "no other machine has capacity for these regions, which would lose data: alone (1 extent);" in refused
        assert "; lend more on another machine, or discard it with `weft down --force`" in refused
        # The machine takes part as before.
        assert "is ready" in ada.type(["region", "create", "another", "4MiB"])
        assert "weft is down" in ada.type(["down", "--force"])
        assert ada.type(["down"]) == "weft is not up on this machine\n"
