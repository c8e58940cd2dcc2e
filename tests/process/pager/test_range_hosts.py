"""A coherent range on four machines of an encrypted cluster, whose pagers belong to an ordinary user."""

import hashlib
import mmap
import runpy
import shlex
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import network
from harness.clusters import Host, hosts_on_switch
from harness.processes import ROOT
from harness.unavailable import Unavailable
from tests.process.ordinary_user import as_ordinary_user
from tests.process.pager.members import PROGRAM, Member, arguments, skip_if_unsupported, together
from weft.cli.demo.crew import Child

pytestmark = pytest.mark.process

STENCIL = ROOT / "examples" / "pager_stencil.py"
SLOW_S = 300


@pytest.fixture(scope="module")
def hosts() -> Iterator[list[Host]]:
    try:
        with hosts_on_switch(4, 0) as (_, by_address):
            first = next(iter(by_address.values()))
            first.start("founder", "-c", "import weft; weft.Client().found_cluster(name='weft')").wait(SLOW_S)
            yield list(by_address.values())
    except Unavailable as reason:
        pytest.skip(str(reason))


def run(host: Host, *program: object) -> Child:
    user = as_ordinary_user(may_serve_faults=False, has_own_network=False)
    return host.run(shlex.join(map(str, program)), *user, "WEFT_DATA_DIR=", sys.executable, "-u", *map(str, program))


@pytest.fixture(scope="module")
def members(hosts: list[Host], library: Path) -> list[Member]:
    members = [Member(run(host, PROGRAM, *arguments(library, node, 4))) for node, host in enumerate(hosts)]
    members[3]("os.putenv('WEFT_HIDE_KERNEL_FEATURES', 'userfaultfd')", SLOW_S)  # As in a default container.
    failures = together(members, "start()", SLOW_S)
    skip_if_unsupported(failures[0])
    assert failures == [None] * 4
    assert together(members, "os.getuid(), weft.client.connection.security.is_encrypting()") == [(65534, True)] * 4
    assert (
        members[3]("any('userfaultfd' in os.path.realpath(file) for file in Path('/proc/self/fd').iterdir())") is False
    )
    return members


def test_solver_matches_one_process(hosts: list[Host]) -> None:
    example = runpy.run_path(str(STENCIL))
    shape = example["SHAPE"]
    alone = example["solve"](mmap.mmap(-1, example["size_of"](1, shape)), 0, 1, shape, example["STEPS"])
    nodes = [run(host, STENCIL, node, 4) for node, host in enumerate(hosts)]
    statuses = [node.wait(SLOW_S) for node in nodes]
    skip_if_unsupported(nodes[0].last_line)
    assert statuses == [0] * 4, [node.lines for node in nodes]
    assert nodes[0].last_line == f"result: {hashlib.sha256(alone).hexdigest()[:16]}"


def test_concurrent_increments_lose_nothing(members: list[Member]) -> None:
    count, owner_changes, deadline = 0, 0, time.monotonic() + SLOW_S
    # On a busy machine the nodes may run one after another, so one round need not contend for the page.
    while owner_changes <= 20:
        assert time.monotonic() < deadline, f"the page changed owners only {owner_changes} times"
        count += sum(together(members, "increment(5, turns=50, threads=2)", SLOW_S))
        assert together(members, "read(5)") == [[count]] * 4
        owner_changes = sum(together(members, "pager.stats().hot_pages[0].owner_changes"))
    assert sum(together(members, "call('race', 100, 300)", SLOW_S)) == 300


def test_litmus_tests_show_no_forbidden_outcome(members: list[Member]) -> None:
    assert together(members, "call('litmus', 500, node, 100)", SLOW_S) == [0] * 4


def test_partition_delays_a_write_and_loses_nothing(hosts: list[Host], members: list[Member]) -> None:
    writer, reader = members[1], members[2]
    assert (writer("add(7, 600)"), reader("read(600)")) == ([7], [7])
    network.set_connected(hosts[2].machine, False)
    writer.child.say("add(1, 600)")
    writer.child.line_with("waiting for up to 605 s", SLOW_S)
    assert reader("read(600)") == [7]
    network.set_connected(hosts[2].machine, True)
    assert (writer.result(SLOW_S), reader("read(600)")) == ([8], [8])
