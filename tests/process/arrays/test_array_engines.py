"""Arrays under real engines, on two machines that reach only each other. `make test-arrays` installs them all."""

import os
import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from tests.documented_programs import PROGRAM
from tests.process.conftest import PROGRAMS, RECIPES

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def needs(module: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(find_spec(module) is None, reason=f"needs {module}; `make test-arrays` installs it")


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """The first has the coordinator, which its programs reach on the loopback interface."""
    with machines(tmp_path_factory.mktemp("machines"), "ada", "bob") as made:
        [invitation] = re.findall(r"--join (\S+)", made[0].begin_cluster("--lend", "64MiB"))
        made[1].run("weft", "up", "--lend", "64MiB", "--join", invitation)
        yield made


def run_engine(host: Machine, *arguments: str, before: tuple[str, ...] = ()) -> str:
    return host.run(*before, sys.executable, str(PROGRAMS / "array_engines.py"), *arguments).splitlines()[-1]


@contextmanager
def running(host: Machine, *command: str) -> Iterator[None]:
    with host.start(*command) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.parametrize(
    "arguments",
    [["dask"], ["joblib"], *(pytest.param(["torch", how], marks=needs("torch")) for how in ("fork", "forkserver"))],
    ids=" ".join,
)
def test_engine_on_the_second_machine(hosts: list[Machine], arguments: list[str]) -> None:
    assert run_engine(hosts[1], *arguments) == "right on bob"


@needs("distributed")
def test_dask_workers_on_the_second_machine(hosts: list[Machine]) -> None:
    ada, bob = hosts
    address = f"tcp://{ada.address}:8786"
    with (
        running(ada, "dask", "scheduler", "--host", ada.address, "--no-dashboard"),
        running(bob, "dask", "worker", address, "--no-nanny", "--no-dashboard", "--nthreads", "4"),
    ):
        assert run_engine(ada, "dask", address) == "right on bob"


@needs("ray")
def test_ray_workers_on_the_second_machine(hosts: list[Machine]) -> None:
    """Ray's processes are killed with their machines."""
    ada, bob = hosts
    token = ("env", f"RAY_AUTH_TOKEN={secrets.token_hex(32)}")
    options = ("--disable-usage-stats", "--object-store-memory=100000000")
    head = ("--head", "--include-dashboard=false", "--num-cpus=0", f"--temp-dir=/tmp/weft-ray-{os.getpid()}")
    for host, role in ((ada, head), (bob, (f"--address={ada.address}:6379", "--num-cpus=2"))):
        start = ("ray", "start", f"--node-ip-address={host.address}", *options, *role)
        host.run(*token, "sh", "-c", '"$@" >ray.log 2>&1', "sh", *start)
    assert run_engine(ada, "ray", f"{ada.address}:6379", before=token) == "right on bob"


@pytest.mark.parametrize(
    "recipe", [pytest.param("ray", marks=needs("ray")), pytest.param("pytorch", marks=needs("torch"))]
)
def test_recipe_runs(hosts: list[Machine], recipe: str, tmp_path: Path) -> None:
    programs = PROGRAM.findall((RECIPES / "use-arrays-in-workers.md").read_text())
    [program] = [text for text in programs if f"import {recipe.removeprefix('py')}\n" in text]
    (path := tmp_path / "recipe.py").write_text(program)
    assert hosts[1].run("env", "RAY_ADDRESS=local", sys.executable, str(path)).rstrip().endswith(": True")
