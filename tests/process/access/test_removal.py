"""A machine that an operator removes stays out until it is joined again."""

import json
import re

import pytest

from harness.network import machines
from harness.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def test_removed_machine_stays_out_until_it_joins_with_the_current_secret(tmp_path):
    with machines(tmp_path, "ada", "bob") as (ada, bob):

        def join():
            return re.search(r"weft up --join \S+", ada.run("weft", "join"))[0].split()

        def nodes():
            return [one["node_id"] for one in json.loads(ada.run("weft", "node", "list", "--json"))["nodes"]]

        log = bob.home / ".local/share/weft/up.log"
        ada.run("weft", "up", "--lend", "8MiB")
        bob.run(*(first := join()), "--lend", "8MiB")
        assert "only `weft secret rotate` locks out a hostile machine" in ada.run("weft", "node", "remove", "bob")
        wait_until(lambda: "stays out" in log.read_text())
        bob.run("weft", "down")
        assert "an operator has removed node bob" in bob.run("weft", "up")
        assert nodes() == ["ada"]
        bob.run(*first)
        wait_until(lambda: nodes() == ["ada", "bob"])

        ada.run("weft", "node", "remove", "bob")
        ada.run("weft", "secret", "rotate", "--yes")
        assert "different secret" in bob.try_run(*first).stderr
        assert "previous cluster" not in bob.run(*join())
        wait_until(lambda: nodes() == ["ada", "bob"])
        for machine in (ada, bob):
            assert "kept its lent memory" in machine.run("weft", "up", "--restart")
            assert "encryption: on" in machine.run("weft", "status")

        bob.run("python", "-c", "import weft; weft.connect().array('x', 100_000, replicas=1)")
        wait_until(lambda: re.search(r"root\W+2\.0 MiB\W+-\W+-\W+1\W+bob", ada.run("weft", "status")))
        ada.run("weft", "region", "delete", "x")
        assert re.search(r"RegionPlanned.*by=root@bob(.|\n)*DeletionBegun.*by=root@ada", ada.run("weft", "events"))

        bob.run("weft", "down")
        assert "stays out" in ada.run("weft", "node", "remove", "bob")
        assert "may rejoin" in ada.run("weft", "node", "resume", "bob")
