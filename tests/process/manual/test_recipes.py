"""The recipes that consist of commands, typed on the machines that they name. test_examples runs the programs."""

import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.shell import Shell, shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

RECIPES = Path(__file__).parents[3] / "docs" / "recipes"
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
TYPED = re.compile(r"weft (?P<command>.+?) +# on (?P<machine>\w+)\b.*")


@pytest.fixture(scope="module")
def shells(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Shell]]:
    """Two machines in one cluster, whose first has the coordinator."""
    with (
        machines(tmp_path_factory.mktemp("machines"), "ada", "bob") as (ada, bob),
        shell(ada) as here,
        shell(bob) as there,
    ):
        [invitation] = re.findall(r"--join (\S+)", here.type(["up", "--lend", "64MiB"]))
        there.type(["up", "--lend", "64MiB", "--join", invitation])
        yield {"ada": here, "bob": there}


def type_block(recipe: str, number: int, shells: dict[str, Shell]) -> None:
    """Run the commands of a recipe's block, each on the machine that its comment names."""
    blocks = [text for language, text in BLOCK.findall((RECIPES / recipe).read_text()) if not language]
    for line in blocks[number].splitlines():
        match = TYPED.fullmatch(line)
        assert match, f"{recipe} does not say where to type {line!r}"
        shells[match["machine"]].type(shlex.split(match["command"]))


def cut_power(machine: Machine) -> None:
    """Kill every Weft process of a machine at once."""
    namespace = machine.namespace
    listed = subprocess.run(["ip", "netns", "pids", namespace], capture_output=True, text=True, check=True)
    for process in map(int, listed.stdout.split()):
        if b"weft." in Path(f"/proc/{process}/cmdline").read_bytes():
            os.kill(process, signal.SIGKILL)


def test_cluster_keeps_data_through_power_cut(shells: dict[str, Shell]) -> None:
    recipe, content = "keep-a-cluster-through-a-reboot.md", os.urandom(3 << 20)
    ada, bob = shells["ada"].machine, shells["bob"].machine
    (ada.home / "FILE").write_bytes(content)
    type_block(recipe, 0, shells)

    cut_power(bob)
    type_block(recipe, 1, shells)

    assert (bob.home / "copy").read_bytes() == content
    shells["ada"].type(["region", "delete", "weights"])


def test_machine_is_taken_out_without_loss(shells: dict[str, Shell]) -> None:
    recipe, content = "take-a-machine-out.md", os.urandom(16 << 20)
    ada, home = shells["ada"], shells["ada"].machine.home
    (home / "data").write_bytes(content)
    ada.type(["region", "load", "data", "data"])
    assert "bob" in ada.type(["region", "show", "data"]), "this machine has nothing to move"

    type_block(recipe, 0, shells)
    wait_until(lambda: "bob" not in ada.type(["status"]))
    ada.type(["region", "save", "data", "copy"])
    assert (home / "copy").read_bytes() == content

    type_block(recipe, 1, shells)
    wait_until(lambda: re.search(r"bob +│ online", ada.type(["status"])))
