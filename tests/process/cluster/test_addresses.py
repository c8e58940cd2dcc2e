"""The address of a machine is found, announced, and found again when it changes."""

import json
import re
from pathlib import Path

import pytest

from harness.network import machines, set_addresses
from harness.waiting import wait_until
from tests.process.conftest import MIB, content_of
from tests.process.shell import Shell, shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def announced(typed: Shell) -> dict[str, str | None]:
    """The address that each node announces."""
    endpoints = json.loads(typed.type(["status", "--json"]))["endpoints"]
    return {name: endpoint["tcp_addr"] for name, endpoint in endpoints.items()}


def test_first_machine_announces_its_network_when_it_comes_up(tmp_path: Path) -> None:
    with machines(tmp_path, "ada") as (machine,), shell(machine) as ada:
        machine.run("ip", "address", "flush", "dev", "eth0")
        machine.run("ip", "link", "add", "docker0", "type", "bridge")
        machine.run("ip", "address", "add", "172.17.0.1/16", "dev", "docker0")
        machine.run("ip", "link", "set", "docker0", "up")
        assert "no network address" in ada.type(["up", "--lend", "4MiB"])
        assert announced(ada) == {"ada": "127.0.0.1"}

        for address in ("10.77.0.9/24", "fd00:77::9/64"):
            set_addresses(machine, address)
            host = address.partition("/")[0]
            wait_until(lambda host=host: announced(ada) == {"ada": host})
            invitation = re.search(r"--join \S+@([^\s']+)", ada.type(["join"]))
            assert invitation is not None
            assert invitation[1].strip("[]") == host
            ada.type(["status", "--coordinator", f"http://{invitation[1]}:8080"])


def test_up_announces_an_address_that_a_router_has(tmp_path: Path) -> None:
    with machines(tmp_path, "ada") as (machine,), shell(machine) as ada:
        assert "@203.0.113.7\n" in ada.type(["up", "--host", "203.0.113.7", "--lend", "4MiB"])
        assert announced(ada) == {"ada": "203.0.113.7"}
        # The router may not lead its own network back to that address.
        (machine.home / "file").write_bytes(content_of(2 * MIB))
        ada.type(["region", "load", "file", "here"])
        ada.type(["put", "file", "--name", "kept"])
        ada.type(["get", "kept", "--output", "copy"])
        assert (machine.home / "copy").read_bytes() == content_of(2 * MIB)
        ada.type(["region", "delete", "here"])


@pytest.mark.long
def test_two_machines_on_a_cable_form_a_cluster(tmp_path: Path) -> None:
    """Both have only link-local addresses, and bob has another interface that leads nowhere."""
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        bob.run(
            "sh",
            "-ec",
            "ip link add wlan0 index 2000 type veth peer name wlan1; ip link set wlan0 up; ip link set wlan1 up",
        )
        for machine in (ada, bob):
            set_addresses(machine)
            wait_until(lambda one=machine: one.run("ip", "-6", "address", "show", "dev", "eth0", "-tentative"))
        invitation = re.search(r"--join '(\S+@\[fe80:\S+)'", ada.begin_cluster("--lend", "8MiB"))
        bob.run("weft", "up", "--lend", "8MiB", "--join", invitation[1])
        fill = "import weft; x = weft.connect().array('x', 12 << 20, 'u1'); x[:] = 1; assert x[:].all()"
        for machine in (ada, bob):
            machine.run("python", "-c", fill)
