"""An earlier release and this one in one cluster: one lends, the other borrows.

This side compresses whatever the link, so that a peer that cannot read it would notice. The test of the handshake in
`rust/transport/tests/connections/compression.rs` is the short form.
"""

import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest

import weft
from harness.chain import engine_path
from harness.network import machines
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS
from tests.process.large_cluster import enlarge
from tests.process.releases import python_of
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Child, Crew
from weft.client.regions.region_layout import lenders_of
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

# The first test of a release builds it, which takes minutes and has a deadline of its own.
pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(120, func_only=True)]

RELEASES = ("222fa45c", "c2a9732")
"""The last one before links were compressed, and the last before encryption."""
_OF_THIS_RELEASE = {"WEFT_COMPRESSION": "always"}
_REPLACE_PYTHON = "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"


@dataclass
class Mixed:
    """A coordinator of this release, and programs of both."""

    crew: Crew
    url: str
    earlier: Path
    secret: str

    def start(self, name: str, *arguments: str, earlier: bool) -> Child:
        """Start Python of one of the releases."""
        environment = {COORDINATOR: self.url} | ({} if earlier else _OF_THIS_RELEASE)
        before = ("-c", _REPLACE_PYTHON, str(self.earlier), "-u") if earlier else ()
        return self.crew.start(name, *before, *arguments, environment=environment)

    def lend(self, name: str, *, earlier: bool) -> Child:
        """Start a node."""
        own = ("--name", name, "--objects", str(self.crew.folder / name), *self.crew.ports.flags())
        lent = ("--lend", "64MiB", "--coordinator", self.url, "--drain-ms", "0")
        node = self.start(name, "-m", "weft.agent", *lent, *own, earlier=earlier)
        node.line_with("lending", DEADLINE_S)
        return node


@pytest.fixture(params=RELEASES)
def mixed(request: pytest.FixtureRequest) -> Iterator[Mixed]:
    earlier = python_of(request.param)
    settings = {"WEFT_SECRET": secrets.token_hex(32), "WEFT_TRANSPORT": "tcp"}
    with Crew(settings, without=OWN_SETTINGS) as crew:
        yield Mixed(crew, start_coordinator(crew), earlier, settings["WEFT_SECRET"])


@pytest.mark.parametrize("lender_is_earlier", [True, False])
def test_releases_store_with_each_other(mixed: Mixed, lender_is_earlier: bool) -> None:
    for name in "ab":
        mixed.lend(name, earlier=lender_is_earlier)
    program = mixed.start("store", str(PROGRAMS / "store.py"), "24", "8", "2", earlier=not lender_is_earlier)
    program.line_with("right", 2 * DEADLINE_S)
    assert (program.wait(DEADLINE_S), program.lines) == (0, ["right"])


def test_lenders_of_both_releases_hold_one_region(mixed: Mixed) -> None:
    mixed.lend("a", earlier=True)
    mixed.lend("b", earlier=False)
    for earlier in (True, False):
        program = mixed.start("store", str(PROGRAMS / "store.py"), "24", "8", "2", earlier=earlier)
        program.line_with("right", 2 * DEADLINE_S)
        assert (program.wait(DEADLINE_S), program.lines) == (0, ["right"])


def test_arrays_leave_out_an_earlier_lender(mixed: Mixed) -> None:
    mixed.lend("a", earlier=True)
    mixed.lend("b", earlier=False)
    with weft.connect(mixed.url, secret=mixed.secret) as cluster:
        with pytest.raises(MemoryError, match="older versions cannot hold arrays: upgrade Weft on a"):
            cluster.array("x", 8 << 20, "u1", replicas=2)
        assert set(lenders_of(cluster.array("x", 8 << 20, "u1").region.layout)) == {"b"}


@pytest.fixture(params=["8dc9413c", "02248c6c"])
def last_release(request: pytest.FixtureRequest) -> Path:
    return python_of(request.param)


def test_arrays_work_throughout_a_rolling_upgrade(last_release: Path) -> None:
    """Each program checks what the one before wrote, with lenders of the last release, of both, and of this one."""
    settings = {"WEFT_SECRET": secrets.token_hex(32), "WEFT_TRANSPORT": "tcp", "WEFT_ENCRYPTION": "on"}
    with Crew(settings, without=OWN_SETTINGS) as crew:
        mixed, steps = Mixed(crew, start_coordinator(crew), last_release, settings["WEFT_SECRET"]), count()

        def use_with_both_releases() -> None:
            for earlier in (False, True):
                program = mixed.start("step", str(PROGRAMS / "array_step.py"), str(next(steps)), earlier=earlier)
                assert (program.wait(2 * DEADLINE_S), program.lines) == (0, ["right"])

        lenders = {name: mixed.lend(name, earlier=True) for name in "abc"}
        use_with_both_releases()
        with weft.connect(mixed.url, secret=mixed.secret) as cluster:
            for name, lender in lenders.items():
                lender.end()
                wait_until(lambda name=name: is_replicated_without(cluster.region("x"), name), deadline_s=90)
                mixed.lend(name, earlier=False)
                use_with_both_releases()


def is_replicated_without(region: weft.Region, lender: str) -> bool:
    extents = [extent for band in region.layout.bands for extent in band.extents]
    return lender not in lenders_of(region.layout) and all(len(extent.replicas) == 2 for extent in extents)


@pytest.fixture
def release_0_4() -> Path:
    return python_of("9bf4d955")


@pytest.mark.timeout(300, func_only=True)
def test_nodes_of_0_4_work_in_a_large_cluster(release_0_4: Path) -> None:
    """They follow all endpoints, and newer nodes only a few. Regions and objects migrate in both directions."""
    settings = {"WEFT_SECRET": secrets.token_hex(32), "WEFT_TRANSPORT": "tcp"}
    content = secrets.token_bytes(4 << 20)
    with Crew(settings, without=OWN_SETTINGS) as crew, ExitStack() as stack:
        mixed = Mixed(crew, start_coordinator(crew), release_0_4, settings["WEFT_SECRET"])
        mixed.lend("old", earlier=True)
        cluster = stack.enter_context(weft.connect(mixed.url, secret=mixed.secret))
        stored = cluster.put(content, replicas=1)
        array = cluster.array("x", data=list(range(100_000)))
        enlarge(cluster, stack.enter_context(cluster.join("member")).endpoint.address[1])
        mixed.lend("new", earlier=False)
        for earlier in (True, False):
            program = mixed.start("store", str(PROGRAMS / "store.py"), "24", "8", "2", earlier=earlier)
            assert (program.wait(2 * DEADLINE_S), program.lines) == (0, ["right"])

        def move(source: str, target: str) -> None:
            for command in (("drain", source, "--wait"), ("remove", source)):
                child = mixed.start("weft", "-m", "weft.cli", "node", *command, earlier=False)
                assert child.wait(3 * DEADLINE_S) == 0, child.lines
            assert set(lenders_of(cluster.region("x").layout)) == {target}
            assert (array[:].tolist(), cluster.get(stored)) == (list(range(100_000)), content)

        move("old", "new")
        mixed.lend("older", earlier=True)
        move("new", "older")


def test_earlier_coordinator_refuses_arrays_clearly(mixed: Mixed) -> None:
    options = ("--host", "127.0.0.1", "--port", "0", "--data-dir", str(mixed.crew.folder / "earlier"))
    line = mixed.start("earlier", "-m", "weft.coordinator", *options, earlier=True).line_with("listening", DEADLINE_S)
    [mixed.url] = re.findall(r"http://127\.0\.0\.1:\d+", line)
    mixed.lend("a", earlier=False)
    with weft.connect(mixed.url, secret=mixed.secret) as cluster:
        for call in (lambda: cluster.array("x", 3), lambda: cluster.share("v", 3)):
            with pytest.raises(weft.errors.NotSupported, match="coordinator runs a version without arrays"):
                call()


@pytest.mark.timeout(600, func_only=True)
def test_rolling_upgrade_from_0_3_under_its_programs(tmp_path, release_0_3):
    """That version cannot pass its memory on, so it is drained once. The next restart needs no free memory."""
    earlier = str(release_0_3.with_name("weft"))
    writing = (
        "import select, sys, weft; x = weft.connect().array('x', (24, 1 << 18), 'i4'); n = 0; print(flush=True)\n"
        "while not select.select([sys.stdin], [], [], 0.05)[0]: assert (x[:, 0] == n).all(); x[:, 0] = n = n + 1"
    )
    with machines(tmp_path, "ada", "bob", "cyd") as three:
        invitation = re.search(r"--join (\S+)", three[0].run(earlier, "up", "--lend", "128MiB"))[1]
        for machine in three[1:]:
            machine.run(earlier, "up", "--lend", "128MiB", "--join", invitation)
        job = (earlier, "run", "--local", "32MiB", "--remote", "64MiB", "--", str(release_0_3))
        with (
            three[1].start(str(release_0_3), "-c", writing) as writer,
            three[2].start(*job, str(PROGRAMS / "steady_load.py"), "job", "job", "48") as paged,
        ):
            writer.stdout.readline()
            wait_until((three[2].home / "job.rounds").exists)
            for machine in three:
                assert "`weft down`, then `weft up`" in machine.try_run("weft", "up", "--restart").stderr
                machine.run("sh", "-ec", "weft down </dev/null; weft up; weft up --restart")
        assert (writer.returncode, paged.returncode) == (0, 0)


@pytest.fixture
def release_0_3():
    return python_of("02248c6c")


_FILL_POOL = """
import itertools, weft
cluster = weft.connect()
try:
    for number in itertools.count():
        cluster.array(f"x{number}", 1 << 20, "u1")[:] = number + 1
except MemoryError:
    print(number)
"""
_CHECK_POOL = """
import sys, weft
cluster = weft.connect()
assert all((cluster.array(f"x{number}")[:] == number + 1).all() for number in range(int(sys.argv[1])))
"""


def folders_of_servers(machine) -> set[Path]:
    """Where the Pythons of a machine's node and coordinator are installed."""
    listed = machine.run("sh", "-c", r"pgrep --ns $$ --nslist net --list-full --full ' weft\.(agent|coordinator)'")
    return {Path(line.split()[1]).parent for line in listed.splitlines()}


@pytest.mark.timeout(600, func_only=True)
def test_full_pool_of_0_4_is_upgraded_under_a_job(tmp_path, release_0_4):
    python, earlier = str(release_0_4), str(release_0_4.with_name("weft"))
    with machines(tmp_path, "ada", "bob", "cyd") as three:
        invitation = re.search(r"--join (\S+)", three[0].run(earlier, "up", "--lend", "64MiB"))[1]
        for machine in three[1:]:
            machine.run(earlier, "up", "--lend", "64MiB", "--join", invitation)
        job = (earlier, "run", "--local", "32MiB", "--remote", "96MiB", "--", python)
        with three[2].start(*job, str(PROGRAMS / "steady_load.py"), "job", "job", "48") as paged:
            rounds = three[2].home / "job.rounds"
            wait_until(rounds.exists)
            arrays = three[1].run(python, "-c", _FILL_POOL).strip()
            for machine in three:
                assert folders_of_servers(machine) == {release_0_4.parent}
                machine.run("weft", "up", "--restart")
                wait_until(lambda machine=machine: folders_of_servers(machine) == {Path(sys.executable).parent})
                goal = rounds.stat().st_size + 20
                wait_until(lambda goal=goal: rounds.stat().st_size >= goal)
            for version in (python, sys.executable):
                three[0].run(version, "-c", _CHECK_POOL, arrays)
        assert (paged.returncode, int(arrays) > 20) == (0, True)


@pytest.mark.timeout(900, func_only=True)
@pytest.mark.parametrize("is_chain", [False, True], ids=["sqlite", "chain"])
def test_pool_of_0_5_is_upgraded_under_its_programs(tmp_path, is_chain):
    python = str(python_of("02a88b3b"))
    earlier, path = str(Path(python).with_name("weft")), ("env", f"PATH={engine_path()}")
    with machines(tmp_path, "ada", "bob", "cyd", "dee") as four, ExitStack() as stack:
        ada, *_, dee = four
        invitation = re.search(r"--join (\S+)", ada.run(earlier, "up", "--lend", "96MiB"))[1]
        for machine in four[1:]:
            machine.run(earlier, "up", "--lend", "96MiB", "--join", invitation)
        if is_chain:
            ada.run(
                earlier, "chain", "found", "first.json", *(one.run(earlier, "chain", "key").strip() for one in four)
            )
            for machine in four:
                machine.run(*path, f"WEFT_CHAIN={ada.home}/first.json", earlier, "up")
        ada.run(python, "-c", "import weft; weft.connect(timeout=60).array('x', (600_000, 2), 'i4', replicas=2)")
        job = (earlier, "run", "--local", "32MiB", "--remote", "96MiB", "--", python, str(PROGRAMS / "steady_load.py"))
        paged = stack.enter_context(dee.start(*job, "job", "job", "48"))
        records = [tmp_path / f"column-{column}" for column in range(2)]
        writers = []
        for column, record in enumerate(records):
            record.touch()
            program = (python, str(PROGRAMS / "column_writer.py"), "x", str(column), "1000", str(record))
            writers.append(stack.enter_context(four[column].service(f"writer{column}", *program)))
            writers[-1].start()

        def await_progress():
            files = [dee.home / "job.rounds", *records]
            wait_until(lambda: all(file.exists() for file in files))
            goals = [file.stat().st_size + 20 for file in files]
            wait_until(
                lambda: all(file.stat().st_size >= goal for file, goal in zip(files, goals, strict=True)),
                describe_failure=lambda: str([writer.log for writer in writers]),
            )

        await_progress()
        settings = path
        if is_chain:
            assert "weft chain found NEW.json" in ada.try_run(*path, "weft", "up", "--restart").stderr
            for machine in reversed(four):
                machine.run("weft", "chain", "pause")
            ada.run("weft", "chain", "found", "second.json")
            settings = (*path, f"WEFT_CHAIN={ada.home}/second.json")
        for machine in four:
            machine.run(*settings, "weft", "up", "--restart")
            wait_until(lambda machine=machine: folders_of_servers(machine) == {Path(sys.executable).parent})
        await_progress()
        for writer in writers:
            writer.kill()
        assert ada.run(sys.executable, str(PROGRAMS / "check_columns.py"), "x", "1000", *map(str, records)) == "right\n"
    assert paged.returncode == 0
