"""Real processes for tests.

Each has a deadline to start, is ready when it prints a certain line, and is ended by its id.
"""

import hashlib
import os
import re
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import weft
from harness.servers import Server
from tests.rust_libraries import built_library
from weft.cli.__main__ import weft as command_line
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew
from weft.cli.demo.ports import PortBlock
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.model.errors import WeftError

UNENCRYPTED = {"WEFT_ENCRYPTION": "off"}
"""For tests of checksums, RDMA, plugins and relays. The guides, `chaos/` and `encryption/` use the default."""
MIB = 1 << 20
# A child of these tests starts Python and attaches within a second or two; exceeding this means a defect.
DEADLINE_S = 30.0
WITHOUT_DISK = {"WEFT_RUN_DISK": "off"}
"""On a busy machine, lenders answer late, and a job would use the disk instead. Tests of the disk pass `--disk`."""
PROGRAMS = Path(__file__).parent / "programs"
RECIPES = Path(__file__).parents[2] / "docs" / "recipes"


@dataclass
class Pool:
    """A coordinator, lenders, and a client of the coordinator in this process."""

    crew: Crew
    url: str
    secret: str
    cluster: weft.Cluster
    nodes: dict[str, DemoNode] = field(default_factory=dict)

    def lend(
        self, name: str, lend_mib: int = 64, *, port: int | None = None, drain_ms: int = 0, **environment: str
    ) -> DemoNode:
        """Start or restart a node."""
        self.nodes[name] = start_node(
            self.crew, name, self.url, lend_mib * MIB, port=port, drain_ms=drain_ms, environment=environment
        )
        return self.nodes[name]

    def run(self, program: str, *arguments: object, **environment: str) -> Child:
        """Start one of the programs in `programs/`."""
        path = PROGRAMS / f"{program}.py"
        environment[COORDINATOR] = self.url
        return self.crew.start(program, str(path), *map(str, arguments), environment=environment)

    def run_module(self, module: str, *arguments: str) -> Child:
        """Start a module of Weft, such as `weft.cli`."""
        return self.crew.start(module, "-m", module, *arguments, environment={COORDINATOR: self.url})

    def command(self, *arguments: str) -> Result:
        """Run a `weft` command about this pool."""
        return run_command(self.url, self.secret, *arguments)

    def filled(self, name: str, content: bytes) -> weft.Region:
        """Create a sealed region with this content."""
        region = self.cluster.region(name, size=len(content))
        with region.attach("exclusive") as memory:
            memory.write(0, content)
        return region.seal()


class SharedPool:
    """The pool that tests use in turn, until one of them ends or changes a process of it."""

    def __init__(self) -> None:
        self._crew: Crew | None = None
        self._url = ""
        self._secret = ""
        self._nodes: dict[str, DemoNode] = {}

    @contextmanager
    def borrow(self) -> Iterator[Pool]:
        """The pool for one test, with a client of its own."""
        if self._crew is None:
            self._start()
        crew = self._crew
        assert crew is not None
        started = len(crew._children)
        with weft.connect(self._url, secret=self._secret, holder="tests") as cluster:
            pool = Pool(crew, self._url, self._secret, cluster, dict(self._nodes))
            try:
                yield pool
            finally:
                added = [node.child for name, node in pool.nodes.items() if name not in self._nodes]
                for child in crew._children[started:]:
                    if child not in added:
                        child.end()
                if not self._restore(pool):
                    self.close()
        del crew._children[started:]

    def close(self) -> None:
        """End the processes. The next test gets new ones."""
        if self._crew is not None:
            self._crew.__exit__(None, None, None)
            self._crew = None

    def _start(self) -> None:
        self._secret = secrets.token_hex(32)
        # The transport that the first test chose must not apply to later tests on the same nodes.
        self._crew = Crew({"WEFT_SECRET": self._secret, "WEFT_TRANSPORT": "", **WITHOUT_DISK}, without=OWN_SETTINGS)
        try:
            self._url = start_coordinator(self._crew, UNENCRYPTED)
            self._nodes = {name: start_node(self._crew, name, self._url, 64 * MIB) for name in ("a", "b")}
        except BaseException:
            self.close()
            raise

    def _restore(self, pool: Pool) -> bool:
        """Remove the regions and lenders that a test added, and return whether the pool is as it was before."""
        if any(node.child.process.poll() is not None for node in self._nodes.values()):
            return False
        try:
            for region in pool.cluster.regions():
                region.delete(force=True)
            for name in pool.nodes.keys() - self._nodes.keys():
                pool.nodes[name].child.end()
                pool.command("node", "remove", name, "--force")
                pool.command("node", "resume", name)
            listed = pool.cluster.capacity()
            members = pool.cluster.describe().members
        except WeftError:
            return False
        return listed.free_bytes == 128 * MIB and [member.node_id for member in members] == ["a", "b"]


def run_command(url: str, secret: str, *arguments: str) -> Result:
    """Run a `weft` command in this process, which spares the half second that a new one takes to start."""
    runner = CliRunner(env={COORDINATOR: url, "WEFT_SECRET": secret})
    return runner.invoke(command_line, arguments, prog_name="weft", catch_exceptions=False)


def lines_of_program(child: Child) -> list[str]:
    """What a program under `weft run` printed, without the warnings about the machine that runs these tests."""
    warnings = ("weft: no other machine lends memory", "weft: swapping can deadlock")
    lines = [line for line in child.lines if not line.startswith(warnings)]
    # A busy machine can stretch a run to 30 s, which adds this advice without -v. After a shorter run, it is a defect.
    advice = re.compile(r"weft: \S+ was stalled on memory for \d+% of (the last 30|its ([3-9]\d|\d{3,})\.\d) s\.")
    return [line for line in lines if "-v" in child.process.args or not advice.match(line)]


@pytest.fixture(scope="package", autouse=True)
def ports_of_tests() -> Iterator[None]:
    """Nodes of tests take ports that demos do not use, enough for several test processes at a time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("weft.cli.demo.crew.PortBlock", partial(PortBlock, 20_000, 29_999))
        yield


@pytest.fixture(autouse=True)
def no_server_left() -> Iterator[None]:
    yield
    for server in list(Server.running):
        server.kill()


@pytest.fixture
def crew() -> Iterator[Crew]:
    """For the processes of one test. They have a secret, and none of this machine's other settings."""
    with Crew({"WEFT_SECRET": "a secret for tests", **WITHOUT_DISK}, without=OWN_SETTINGS) as made:
        yield made


@pytest.fixture
def own_pool(crew: Crew) -> Iterator[Pool]:
    """A coordinator of this test alone, without lenders."""
    url, secret = start_coordinator(crew, UNENCRYPTED), "a secret for tests"
    with weft.connect(url, secret=secret) as cluster:
        yield Pool(crew, url, secret, cluster)


@pytest.fixture(scope="package")
def pools() -> Iterator[SharedPool]:
    made = SharedPool()
    yield made
    made.close()


@pytest.fixture
def pool(pools: SharedPool) -> Iterator[Pool]:
    """A coordinator and two lenders, `a` and `b`, of 64 MiB each.

    Starting them takes longer than most tests, so tests share them. A test may kill them; the next test then gets new
    ones.
    """
    with pools.borrow() as borrow:
        yield borrow


@pytest.fixture
def new_lenders(pools: SharedPool) -> None:
    """Give `pool` new processes, for a test that measures their memory. Request it with `usefixtures`."""
    pools.close()


@pytest.fixture
def slot(tmp_path: Path) -> dict[str, str]:
    """Return the environment of a process that may find a fake RDMA device. A file `device` in tmp_path plugs it in."""
    library = built_library("libfake_verbs.so", "weft-verbs", ("verbs/tests/fake",), folder="examples")
    (tmp_path / "libibverbs.so.1").symlink_to(library)
    return {"LD_LIBRARY_PATH": str(tmp_path), "WEFT_FAKE_VERBS": str(tmp_path), "WEFT_TRANSPORT": "rdma"}


def content_of(size_bytes: int, seed: str = "weft") -> bytes:
    """Return bytes that differ from page to page and are never all zero."""
    return hashlib.shake_256(seed.encode()).digest(size_bytes)


def run_recipe(page: str, folder: Path, url: str, secret: str, last: str = "true") -> str:
    """Run the first commands of a recipe in a folder, and one more; return what they print.

    Each waits until the one before it has ended, or has printed something if it goes on in the background.
    """
    block = re.search(r"^```\n(.*?)^```", (RECIPES / page).read_text(), re.MULTILINE | re.DOTALL)
    assert block is not None, f"{page} has no commands"
    in_background = "> started & until [ -s started ]; do sleep 0.1; done"
    lines = [re.sub(r"&(\s+#.*)?$", in_background, line) for line in block[1].splitlines()]
    end_all = "trap 'kill $(jobs -p) 2>/dev/null || :; wait' EXIT"
    weft_command = f'weft() {{ "{sys.executable}" -m weft.cli "$@"; }}'
    done = subprocess.run(
        ["bash", "-e", "-c", "\n".join([weft_command, end_all, *lines, last, "wait"])],
        cwd=folder,
        env={**os.environ, COORDINATOR: url, "WEFT_SECRET": secret},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=3 * DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def first_offset_at(region: weft.Region, node_id: str) -> int:
    """Return the first offset of a region that a node holds."""
    for band in region.layout.bands:
        for turn, extent in enumerate(band.extents):
            if extent.replicas[0].node_id == node_id:
                return (band.first_stripe + turn) * region.layout.stripe_bytes
    raise AssertionError(f"{node_id} holds nothing of {region}")


def state_of(task: Path) -> str:
    """Return a thread's state as the kernel's one letter."""
    return (task / "stat").read_text().rpartition(")")[2].split()[0]


def stop(child: Child) -> None:
    """Stop a process, and return when the last of its threads has stopped.

    A thread on another CPU runs until its next interrupt, and may answer until then.
    """
    child.process.send_signal(signal.SIGSTOP)
    ends_at = time.monotonic() + 10
    while any(state_of(task) != "T" for task in Path(f"/proc/{child.pid}/task").iterdir()):
        assert time.monotonic() < ends_at, "the process does not stop"
        time.sleep(0.001)


@contextmanager
def stopped(pool: Pool, node_id: str) -> Iterator[None]:
    """Stop a node for the duration of a block."""
    child = pool.nodes[node_id].child
    stop(child)
    try:
        yield
    finally:
        child.process.send_signal(signal.SIGCONT)
