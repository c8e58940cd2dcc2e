"""The pager and the examples that register nodes, on a cluster that `weft up` has started."""

import json
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines

pytestmark = pytest.mark.process

EXAMPLES = Path(__file__).parents[3] / "examples"
PAGER = """
import mmap, sys, weft
node, memory = int(sys.argv[1]), mmap.mmap(-1, 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
with weft.start_pager(memory, 4096, node, 2) as pager:
    if node == 1:
        memory[:5] = b"hello"
        print("written", flush=True)
        sys.stdin.read()
    else:
        pager.set_owner(0, weft.Remote(1))
        print(memory[:5].decode())
"""


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    with machines(tmp_path_factory.mktemp("hosts"), "ada", "bob") as (ada, bob):
        ada.run("weft", "up", "--lend", "16MiB")
        secret = next(word for word in ada.run("weft", "join").split() if "@" in word).partition("@")[0]
        bob.run("weft", "up", "--lend", "16MiB", "--join", f"{secret}@{ada.address}")
        yield [ada, bob]


def members(machine: Machine) -> list[str]:
    return [one["node_id"] for one in json.loads(machine.run("weft", "status", "--json"))["cluster"]["members"]]


def test_pager_on_the_coordinators_machine_serves_another(hosts: list[Machine]) -> None:
    ada, bob = hosts
    with ada.start(sys.executable, "-c", PAGER, "1") as owner:
        assert owner.stdout is not None
        assert owner.stdout.readline() == "written\n"
        assert bob.run(sys.executable, "-c", PAGER, "0") == "hello\n"
    assert members(ada) == ["ada", "bob"]


@pytest.mark.parametrize(
    ("example", "expected"),
    [
        ("pager_two_nodes.py", "hello from page 3"),
        ("endpoint_exchange.py", "nodes 0 and 1: rdma"),
        ("http_tour.sh", "The event log"),
    ],
)
def test_example_runs_and_removes_its_nodes(hosts: list[Machine], example: str, expected: str) -> None:
    is_script = example.endswith(".sh")
    if is_script and not shutil.which("curl"):
        pytest.skip("curl is not installed")
    program = ("env", "no_proxy=*", "sh") if is_script else (sys.executable,)
    assert expected in hosts[1].run(*program, str(EXAMPLES / example))
    assert members(hosts[0]) == ["ada", "bob"]
