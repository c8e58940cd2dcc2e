"""A program holds a region on three machines while each gets another address, and one closes its port for a while.

One machine is behind a router, where nft can make one, and one has IPv6 only.
"""

import json
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines, set_addresses
from harness.waiting import wait_until
from tests.process.shell import Shell, shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

PORT = 50051
LEND = ["--lend", "4MiB"]
WRITER = """
import sys
import weft
from weft.model.errors import WeftError

with weft.connect() as cluster, cluster.region("held").attach("exclusive") as memory:
    for number, _ in enumerate(sys.stdin):
        try:
            for offset in range(0, memory.size_bytes, 2 << 20):
                memory.write(offset, b"%08d" % number)
            memory.flush()
            print("written", flush=True)
        except WeftError as error:
            print(" ".join(str(error).split()), flush=True)
"""


def set_port(machine: Machine, *, is_open: bool) -> None:
    """Have a machine answer on its data port, or drop every answer, as a firewall does."""
    for family in ("-4", "-6"):
        change = ["ip", family, "rule", "del" if is_open else "add", "ipproto", "tcp", "sport", str(PORT)]
        machine.run(*change, "priority", "1", "blackhole")


def forward(router: Machine, inside: str) -> None:
    """Have a router lead the data port to a machine behind it, and give all that comes from there its own address."""
    router.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward; nft flush ruleset")
    rules = f"""table ip nat {{
        chain in {{ type nat hook prerouting priority -100; ip daddr 10.77.0.0/24 tcp dport {PORT} dnat to {inside}; }}
        chain out {{ type nat hook postrouting priority 100; masquerade; }}
    }}"""
    router.run("nft", rules)


def troubles(typed: Shell) -> dict[str, str]:
    """Why others cannot reach a node, for each node that has such trouble."""
    members = json.loads(typed.type(["status", "--json"]))["cluster"]["members"]
    return {member["node_id"]: member["trouble"] for member in members if member["trouble"]}


def place_behind_router(machine: Machine, router: Machine) -> None:
    """Give a machine a network that others reach only through a router."""
    set_addresses(router, "fd00:77::4/64", "10.77.0.4/24", "192.168.7.1/24", "fd00:7::1/64")
    router.run(
        "sh",
        "-c",
        "cd /proc/sys/net; for key in ipv4/ip_forward ipv6/conf/all/forwarding; do echo 1 > $key; done; "
        "for key in all eth0; do echo 0 > ipv4/conf/$key/send_redirects; done",
    )
    # All machines are on one wire here, and the router would tell this one to use it directly.
    machine.run("sh", "-c", "for key in all eth0; do echo 0 > /proc/sys/net/ipv6/conf/$key/accept_redirects; done")
    move_behind_router(machine, router, 2)


def move_behind_router(machine: Machine, router: Machine, number: int) -> None:
    """Give a machine another address there, to which the router then forwards the data port."""
    set_addresses(machine, f"192.168.7.{number}/24", f"fd00:7::{number}/64")
    machine.run("ip", "route", "replace", "default", "via", "192.168.7.1")
    machine.run("ip", "-6", "route", "replace", "default", "via", "fd00:7::1")
    router.run("nft", "flush ruleset")
    forwarded = f"ip6 daddr fd00:77::4 tcp dport {PORT} dnat ip6 to fd00:7::{number}"
    router.run(
        "nft",
        f"table inet nat {{ chain in {{ type nat hook prerouting priority -100; {forwarded}; }}; "
        "chain out { type nat hook postrouting priority 100; masquerade; }; }",
    )


class Writer:
    """A program on a machine that holds a region, and writes to every part of it when asked to."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    def write(self) -> str:
        """Write and flush once; returns `written`, or the program's error."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write("\n")
        self._process.stdin.flush()
        return self._process.stdout.readline().strip()


def join_again(typed: Shell, invitation: str) -> None:
    """Do what a machine says when its coordinator has moved."""
    assert "address has changed" in typed.type(["status"], status=1)
    typed.type(["up", "--join", invitation])


def test_program_goes_on_while_machines_move(tmp_path: Path) -> None:
    with (
        machines(tmp_path, "ada", "bob", "cyd", "router") as (first, second, third, router),
        shell(first) as ada,
        shell(second) as bob,
        shell(third) as cyd,
        ThreadPoolExecutor() as threads,
    ):
        set_addresses(first, "10.77.0.1/24", "fd00:77::1/64")
        set_addresses(third, "fd00:77::3/64")
        if is_routed := shutil.which("nft") is not None:
            place_behind_router(second, router)
        else:
            set_addresses(second, "10.77.0.2/24", "fd00:77::2/64")
        outside = "fd00:77::4" if is_routed else "::"

        # Announces IPv6, which the third machine needs.
        printed = re.search(r"--join '(\S+)@\[fd00:77::1\]", ada.type(["up", "--host", "::", *LEND]))
        assert printed is not None
        secret = printed[1]
        set_port(third, is_open=False)
        joined = threads.submit(bob.type, ["up", "--join", f"{secret}@10.77.0.1", "--host", outside, *LEND])
        told = cyd.type(["up", "--join", f"{secret}@[fd00:77::1]", *LEND])
        joined.result()
        said = "cannot reach cyd at [fd00:77::3]:50051 (connection timed out), so nothing new is placed on cyd. Open"
        assert said in told
        assert said in troubles(cyd)["cyd"]
        assert said in third.try_run("weft", "doctor").stdout
        set_port(third, is_open=True)
        wait_until(lambda: not troubles(ada))

        assert "over ada, bob, cyd, is ready" in ada.type(["region", "create", "held", "12MiB", "--replicas", "1"])
        with first.start(sys.executable, "-P", "-c", WRITER) as process:
            writer = Writer(process)
            assert writer.write() == "written"
            set_addresses(third, "fd00:77::33/64")
            assert writer.write() == "written"
            if is_routed:
                move_behind_router(second, router, 3)
            else:
                set_addresses(second, "10.77.0.22/24", "fd00:77::22/64")
            assert writer.write() == "written"

            set_port(third, is_open=False)
            set_addresses(first, "10.77.0.11/24", "fd00:77::11/64")
            assert "node cyd: cyd cannot be reached: connection timed out" in writer.write()
            set_port(third, is_open=True)
            assert writer.write() == "written"
            list(threads.map(join_again, (bob, cyd), (f"{secret}@10.77.0.11", f"{secret}@[fd00:77::11]")))
            assert writer.write() == "written"
            assert process.stdin is not None
            process.stdin.close()
        wait_until(lambda: not troubles(cyd))
        bob.type(["region", "delete", "held"])
